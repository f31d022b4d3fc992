/**
 * Applies the commands of verification. Their results are kept beside the topology and not in it,
 * because every change of the topology is sent to all nodes and clients.
 */
import { findShard, metadataGroup, type Topology } from '../topology/topology.js';
import {
  checkRecordSchema,
  checkTotalsSchema,
  type CheckCommand,
  type CheckRecord,
} from './check-schema.js';
import { rejected, unchanged, type CommandEffect } from './effect.js';

export interface CheckResults {
  /** The total number of completed checks. */
  readonly checks: number;
  /** The total number of differences found. A difference seen by several checks counts once. */
  readonly differences: number;
  /** The last time at which a check found or resolved damage in a shard, in Unix milliseconds, or 0. */
  readonly lastDamageMs: number;
  /** The node that has the turn to renew its state, if one has. */
  readonly renewingNode?: number;
  /** Holds the last result of each group. A removed shard keeps its entry until the next command. */
  readonly records: ReadonlyMap<number, CheckRecord>;
}

export const noCheckResults: CheckResults = {
  checks: 0,
  differences: 0,
  lastDamageMs: 0,
  records: new Map(),
};
export const uncheckedRecord: CheckRecord = { checkedMs: 0, repairedMs: 0 };

/** The key prefix of the stored check results. */
export const checkKeysStart = 'checks/';
/** The exclusive upper bound of the keys of the stored check results. */
export const checkKeysEnd = 'checks0';
const totalsKey = `${checkKeysStart}totals`;

export function hasOpenDifference({ difference }: Pick<CheckRecord, 'difference'>): boolean {
  return difference !== undefined && difference.state !== 'resolved';
}

/** Returns the pending request if an operator has made it, because only that one may force a repair. */
export function findRepairRequest({ request }: CheckRecord): CheckRecord['request'] {
  return request?.isAutomatic === true ? undefined : request;
}

/** Rejects a command for an unknown shard or replica. A valid one leaves the topology unchanged. */
export function validateCheckCommand(topology: Topology, command: CheckCommand): CommandEffect {
  if (command.kind === 'beginRenewal' || command.kind === 'endRenewal') return unchanged();
  const id = command.kind === 'recordCheck' ? command.group : command.shard;
  if (id === metadataGroup && command.kind !== 'requestRepair') return unchanged();
  const nodes = findShard(topology, id)?.replicas.map(({ node }): number => node);
  if (nodes === undefined)
    return rejected('unknownShard', `there is no shard ${id}: see quorate shard list`);
  if (command.kind !== 'requestRepair' || [0, ...nodes].includes(command.fromNode))
    return unchanged();
  return rejected(
    'unknownReplica',
    `node ${command.fromNode} has no voting replica of shard ${id}: name one of ${nodes.join(', ')}`,
  );
}

/** Applies a command that `validateCheckCommand` has accepted. */
export function applyCheckCommand(
  results: CheckResults,
  topology: Topology,
  command: CheckCommand,
): CheckResults {
  const groups = new Set<number>([metadataGroup, ...topology.shards.map(({ id }) => id)]);
  const records = new Map([...results.records].filter(([group]) => groups.has(group)));
  if (command.kind === 'requestRepair') {
    const { shard, fromNode, nowMs: atMs } = command;
    records.set(shard, { ...(records.get(shard) ?? uncheckedRecord), request: { atMs, fromNode } });
    return { ...results, records };
  }
  const requestCheck = (group: number, atMs: number): void => {
    const record = records.get(group) ?? uncheckedRecord;
    const automatic = { atMs, fromNode: 0, isAutomatic: true } as const;
    records.set(group, { ...record, request: findRepairRequest(record) ?? automatic });
  };
  if (command.kind === 'requestCheck') {
    requestCheck(command.shard, command.nowMs);
    return { ...results, records };
  }
  // The node learns from the status whether it has got the turn.
  if (command.kind === 'beginRenewal')
    return { ...results, renewingNode: results.renewingNode ?? command.node };
  if (command.kind === 'endRenewal') {
    const { renewingNode, ...rest } = results;
    for (const group of command.isRenewed ? listGroupsOnNode(topology, command.node) : [])
      requestCheck(group, command.nowMs);
    return { ...(renewingNode === command.node ? rest : results), records };
  }
  const { group, difference, collections, requestMs, nowMs } = command;
  const before = records.get(group) ?? uncheckedRecord;
  const { request } = before;
  records.set(group, {
    checkedMs: nowMs,
    repairedMs: difference?.state === 'rebuilding' ? difference.sinceMs : before.repairedMs,
    ...(request && request.atMs !== requestMs && { request }),
    ...(difference && { difference }),
    ...(collections && { collections }),
  });
  const isNew = hasOpenDifference(command) && !hasOpenDifference(before);
  const damageMs = group === metadataGroup ? 0 : (difference?.sinceMs ?? 0);
  return {
    ...results,
    checks: results.checks + 1,
    differences: results.differences + Number(isNew),
    lastDamageMs: Math.max(results.lastDamageMs, damageMs),
    records,
  };
}

function listGroupsOnNode({ metadata, shards }: Topology, node: number): readonly number[] {
  const groups = [{ id: metadataGroup, replicas: metadata, readers: [] }, ...shards];
  return groups
    .filter(({ replicas, readers = [] }) =>
      [...replicas, ...readers].some((each) => each.node === node),
    )
    .map(({ id }) => id);
}

/** Lists the stored records that have changed. The text of a deleted record is undefined. */
export function* diffCheckRecords(
  before: CheckResults,
  after: CheckResults,
): Generator<readonly [name: string, text: string | undefined]> {
  if (before === after) return;
  const { checks, differences, lastDamageMs, renewingNode } = after;
  yield [totalsKey, JSON.stringify({ checks, differences, lastDamageMs, renewingNode })];
  for (const group of new Set([...before.records.keys(), ...after.records.keys()])) {
    const record = after.records.get(group);
    // Parsing puts the fields into a fixed order, so a restarted replica stores the same bytes.
    if (record !== before.records.get(group))
      yield [
        `${checkKeysStart}${group}`,
        record && JSON.stringify(checkRecordSchema.parse(record)),
      ];
  }
}

export function decodeCheckResults(stored: readonly (readonly [string, string])[]): CheckResults {
  const records = new Map<number, CheckRecord>();
  let totals: Omit<CheckResults, 'records'> = { checks: 0, differences: 0, lastDamageMs: 0 };
  for (const [name, text] of stored) {
    const json: unknown = JSON.parse(text);
    if (name === totalsKey) totals = checkTotalsSchema.parse(json);
    else records.set(Number(name.slice(checkKeysStart.length)), checkRecordSchema.parse(json));
  }
  return { ...totals, records };
}
