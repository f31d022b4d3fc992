/**
 * Makes retried metadata commands idempotent. A client that lost a reply sends its command again,
 * and `apply` rejects some repetitions because the requested change is already in progress. This
 * file recognizes them and returns the original ids. For example, a repeated `startMigrations`
 * returns the id of the existing migration.
 */
import type { Permissions } from '../auth/permissions.js';
import { applyCommand } from '../meta/commands/apply-command.js';
import type { CommandOf, MetaCommand, MetaResult } from '../meta/commands/schema.js';
import {
  findShard,
  type MigrationState,
  type OperationRecord,
  type Topology,
} from '../meta/topology/topology.js';
import { mergeSpans, intersectRanges, validateSpans, type SlotSpan } from '../slots/slot-spans.js';
import type { IssuedIds } from '../../proto/issued-ids.js';

type SuccessResult = Extract<MetaResult, { kind: 'done' }>;

/**
 * Returns a success result for a rejected command if everything that it requests is already done or
 * in progress. Otherwise returns undefined.
 */
export function findPreviousResult(
  topology: Topology,
  command: MetaCommand,
  rights?: Permissions,
): SuccessResult | undefined {
  // Ignore the version condition, because the first attempt has itself changed the map version.
  const { result } = applyCommand(topology, { command }, rights);
  if (result.kind === 'done') return result.changed ? undefined : result;
  const issued = findPreviousIds(topology, command);
  return issued && { kind: 'done', changed: false, version: topology.version, issued };
}

function findPreviousIds(topology: Topology, command: MetaCommand): IssuedIds | undefined {
  switch (command.kind) {
    case 'startMigrations':
      return findSameMigrations(topology, command);
    case 'mergeShard':
    case 'splitShard':
      return findSameMergeOrSplit(topology, command);
    case 'replaceReplica':
      return findSameReplacement(topology, command);
    default:
      return undefined;
  }
}

const abortedStates: ReadonlySet<MigrationState> = new Set<MigrationState>([
  'cancelling',
  'cancelled',
  'failing',
  'failed',
]);

function findSameMigrations(
  topology: Topology,
  { moves }: CommandOf<'startMigrations'>,
): IssuedIds | undefined {
  const migrations: number[] = [];
  for (const { slots, source, target } of moves) {
    if (validateSpans(slots) !== undefined) return undefined;
    const joined = mergeSpans(slots);
    // Compare only with the latest migration of these slots, because an earlier one may have been
    // superseded.
    const last = topology.migrations.findLast(
      (each) => intersectRanges(each.slots, joined).length > 0,
    );
    if (last?.source !== source || last.target !== target) return undefined;
    if (!areSpansEqual(last.slots, joined) || abortedStates.has(last.state)) return undefined;
    migrations.push(last.id);
  }
  return migrations.length === 0 ? undefined : { migrations };
}

function areSpansEqual(some: readonly SlotSpan[], others: readonly SlotSpan[]): boolean {
  return JSON.stringify(some) === JSON.stringify(others);
}

function findSameMergeOrSplit(
  topology: Topology,
  command: CommandOf<'mergeShard'> | CommandOf<'splitShard'>,
): IssuedIds | undefined {
  const operation = topology.operations.find(
    ({ shard, state }) => shard === command.shard && state === 'running',
  );
  if (operation?.kind !== command.kind) return undefined;
  const { id, migrations = [] } = operation;
  const targets = listTargetShards(topology, operation);
  const isSame =
    command.kind === 'mergeShard'
      ? targets.join() === command.into.join()
      : targets.length === command.into - 1 && haveRequestedReplication(topology, targets, command);
  return isSame ? { operation: id, migrations } : undefined;
}

function listTargetShards(
  topology: Topology,
  { migrations = [] }: OperationRecord,
): readonly number[] {
  return topology.migrations
    .filter(({ id }) => migrations.includes(id))
    .map(({ target }) => target);
}

function haveRequestedReplication(
  topology: Topology,
  targets: readonly number[],
  { shard, replication }: CommandOf<'splitShard'>,
): boolean {
  const wanted = replication ?? findShard(topology, shard)?.replication;
  return targets.every((id) => findShard(topology, id)?.replication === wanted);
}

/**
 * Finds a completed replica replacement that matches the command. A replacement that is still
 * running needs no lookup here, because `applyCommand` accepts its repetition.
 */
function findSameReplacement(
  topology: Topology,
  { shard, from, to }: CommandOf<'replaceReplica'>,
): IssuedIds | undefined {
  const last = topology.operations.findLast(({ replacement }) => replacement?.shard === shard);
  if (last?.replacement === undefined || last.state !== 'done') return undefined;
  const { from: old, to: fresh } = last.replacement;
  if (old.node !== from || fresh.node !== to) return undefined;
  // If the replacement has been undone since, the command is a new request and not a retry.
  const replicas = findShard(topology, shard)?.replicas ?? [];
  const hasNewReplica = replicas.some(({ replica }) => replica === fresh.replica);
  if (!hasNewReplica || replicas.some(({ node }) => node === from)) return undefined;
  return { replica: fresh.replica, operation: last.id };
}
