/**
 * Requests that were carried out before. A client whose reply was lost repeats its request, and `apply` refuses
 * some of these: what they ask for is under way. The repetition gets the ids that the first one was given.
 */
import type { Permissions } from '../auth/permissions.js';
import { applyCommand } from '../meta/apply-command.js';
import type { CommandOf, MetaCommand, MetaResult } from '../meta/commands.js';
import {
  findShard,
  type MigrationState,
  type OperationRecord,
  type Topology,
} from '../meta/topology.js';
import { mergeSpans, intersectRanges, validateSpans, type SlotSpan } from '../slots/slot-spans.js';
import type { IssuedIds } from '../../proto/issued-ids.js';

type SuccessResult = Extract<MetaResult, { kind: 'done' }>;

/** The reply to a command that was refused, if all that it asks for is so already or under way. */
export function findPreviousResult(
  topology: Topology,
  command: MetaCommand,
  rights?: Permissions,
): SuccessResult | undefined {
  // At any version: the first request has changed the one that it was meant for.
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
    // A later one may have taken the slots elsewhere since.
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
      : targets.length === command.into - 1 && haveReplication(topology, targets, command);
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

function haveReplication(
  topology: Topology,
  targets: readonly number[],
  { shard, replication }: CommandOf<'splitShard'>,
): boolean {
  const wanted = replication ?? findShard(topology, shard)?.replication;
  return targets.every((id) => findShard(topology, id)?.replication === wanted);
}

/** One that has ended: while it runs, `apply` says so itself. */
function findSameReplacement(
  topology: Topology,
  { shard, from, to }: CommandOf<'replaceReplica'>,
): IssuedIds | undefined {
  const last = topology.operations.findLast(({ replacement }) => replacement?.shard === shard);
  if (last?.replacement === undefined || last.state !== 'done') return undefined;
  const { from: old, to: fresh } = last.replacement;
  if (old.node !== from || fresh.node !== to) return undefined;
  // It may have been undone since: then this is a new request.
  const replicas = findShard(topology, shard)?.replicas ?? [];
  const hasNewReplica = replicas.some(({ replica }) => replica === fresh.replica);
  if (!hasNewReplica || replicas.some(({ node }) => node === from)) return undefined;
  return { replica: fresh.replica, operation: last.id };
}
