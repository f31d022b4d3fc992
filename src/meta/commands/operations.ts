/**
 * Maintains the records of long-running operations, such as replica replacements, drains, merges
 * and splits. A record holds the operation's goal, progress and outcome. The metadata leader drives
 * the operations (src/cluster/decisions.ts).
 */
import type { GroupId, NodeId } from '../../../raft/index.js';
import type { CommandOf } from './schema.js';
import { changed, rejected, unchanged, withNode, withShard, type CommandEffect } from './effect.js';
import { markCancelled, listOpenMigrations, withMigration } from '../topology/migrations.js';
import {
  findNode,
  findShard,
  type NodeRecord,
  type OperationRecord,
  type Replacement,
  type Topology,
} from '../topology/topology.js';

/** The number of ended operations kept in the topology as history. */
const endedOperationsMax = 100;
const progressLengthMax = 512;

type NewOperation = Pick<
  OperationRecord,
  'kind' | 'what' | 'node' | 'to' | 'replacement' | 'shard' | 'migrations' | 'reason'
>;

/**
 * Adds an operation record to the topology. If `result` is given, the operation is recorded as
 * already done.
 */
export function startOperation(
  topology: Topology,
  fields: NewOperation,
  nowMs: number,
  result?: string,
): { readonly topology: Topology; readonly id: number } {
  const id = topology.next.operation;
  const operation: OperationRecord = {
    ...fields,
    id,
    state: result === undefined ? 'running' : 'done',
    progress: result ?? '',
    sinceMs: nowMs,
  };
  const next = { ...topology.next, operation: id + 1 };
  const operations = pruneEndedOperations([...topology.operations, operation]);
  return { topology: { ...topology, operations, next }, id };
}

export function applyEndOperation(
  topology: Topology,
  command: CommandOf<'endOperation'>,
): CommandEffect {
  const { id, state, nowMs } = command;
  const operation = topology.operations.find((each) => each.id === id);
  if (operation === undefined)
    return rejected(
      'unknownOperation',
      `there is no operation ${id}: the cluster keeps only running ones and the last ${endedOperationsMax} ` +
        'that ended',
    );
  if (operation.state !== 'running') {
    return operation.state === state
      ? unchanged({ operation: id })
      : rejected(
          'operationEnded',
          `operation ${id} (${operation.what}) has ended as ${operation.state}: start a new one`,
        );
  }
  const progress = truncateProgress(command.progress);
  if (operation.state === state && operation.progress === progress)
    return unchanged({ operation: id });
  const end = operation.reason === undefined || state === 'running' ? {} : { endedMs: nowMs };
  const ended = withOperation(topology, { ...operation, state, progress, ...end });
  return changed(applyOperationOutcome(ended, { ...operation, progress }, state, nowMs), {
    operation: id,
  });
}

/**
 * Applies the side effects of a failed or cancelled operation, such as rolling back a replica
 * replacement.
 */
function applyOperationOutcome(
  topology: Topology,
  { replacement, kind, node, migrations, progress }: OperationRecord,
  state: OperationRecord['state'],
  nowMs: number,
): Topology {
  const isAborted = state === 'failed' || state === 'cancelled';
  if (replacement !== undefined && isAborted) return rollBackReplacement(topology, replacement);
  // Only cancelling a drain makes the node `up` again. After a failed drain, the node still
  // receives no new replicas.
  if (kind === 'drainNode' && node !== undefined && state === 'cancelled')
    return undrainNode(topology, node, nowMs);
  // Only cancelling a merge or split cancels its migrations. After a failure the others continue,
  // since their targets serve the slots just as well.
  if (migrations !== undefined && state === 'cancelled')
    return cancelMigrations(topology, { migrations, reason: progress, nowMs });
  return topology;
}

function cancelMigrations(
  topology: Topology,
  {
    migrations,
    reason,
    nowMs,
  }: {
    readonly migrations: readonly number[];
    readonly reason: string;
    readonly nowMs: number;
  },
): Topology {
  return listOpenMigrations(topology)
    .filter(({ id }) => migrations.includes(id))
    .reduce((next, each) => withMigration(next, markCancelled(each, reason, nowMs)), topology);
}

/** Finds the running merge or split of a shard. There is at most one. */
export function findRunningMergeOrSplit(
  topology: Topology,
  id: GroupId,
): OperationRecord | undefined {
  return topology.operations.find(({ shard, state }) => state === 'running' && shard === id);
}

/**
 * Rolls back a replacement by putting the old replica back into the shard's record. The old replica
 * still has all its data, because it stays in the Raft group until its successor becomes a voter. A
 * node that returns in time therefore needs no rebuild.
 */
function rollBackReplacement(topology: Topology, { shard: id, from, to }: Replacement): Topology {
  const shard = findShard(topology, id);
  if (shard === undefined) return topology;
  const replicas = shard.replicas.map((each) => (each.replica === to.replica ? from : each));
  return withShard(topology, { ...shard, replicas });
}

export function findRunningDrain(topology: Topology, id: NodeId): OperationRecord | undefined {
  return topology.operations.find(
    ({ kind, state, node }) => kind === 'drainNode' && state === 'running' && node === id,
  );
}

/** Makes a draining node eligible for replicas again. */
export function undrainNode(topology: Topology, id: NodeId, nowMs: number): Topology {
  const node = findNode(topology, id);
  if (node?.state !== 'draining') return topology;
  const up: NodeRecord = { ...node, state: 'up', stateSinceMs: nowMs };
  return withNode(topology, up);
}

export function endDrain(
  topology: Topology,
  id: NodeId,
  { state, progress }: Pick<OperationRecord, 'state' | 'progress'>,
): Topology {
  const running = findRunningDrain(topology, id);
  return running === undefined
    ? topology
    : withOperation(topology, { ...running, state, progress });
}

/**
 * Ends the running replacements that involve a forcibly removed node. Replacements away from the
 * node succeed, and those onto the node fail.
 */
export function endNodeReplacements(topology: Topology, id: NodeId): Topology {
  let next = topology;
  for (const operation of topology.operations) {
    const { state, replacement } = operation;
    if (state !== 'running' || replacement === undefined) continue;
    const { from, to } = replacement;
    if (from.node !== id && to.node !== id) continue;
    const progress = `node ${id} was removed by force`;
    const keepsNewReplica = from.node === id;
    next = withOperation(next, {
      ...operation,
      state: keepsNewReplica ? 'done' : 'failed',
      progress,
    });
    if (!keepsNewReplica) next = rollBackReplacement(next, replacement);
  }
  return next;
}

/**
 * Ends a shard's running replacement without rolling it back. Used when the shard has been removed
 * or recovered by force.
 */
export function endShardReplacement(
  topology: Topology,
  id: GroupId,
  end: Pick<OperationRecord, 'state' | 'progress'>,
): Topology {
  return topology.operations
    .filter(({ state, replacement }) => state === 'running' && replacement?.shard === id)
    .reduce((next, operation) => withOperation(next, { ...operation, ...end }), topology);
}

function withOperation(topology: Topology, operation: OperationRecord): Topology {
  const operations = topology.operations.map((each) =>
    each.id === operation.id ? operation : each,
  );
  return { ...topology, operations: pruneEndedOperations(operations) };
}

/**
 * Drops the oldest ended operations beyond the history limit. The list is sorted by id, which is
 * the start order.
 */
function pruneEndedOperations(operations: readonly OperationRecord[]): readonly OperationRecord[] {
  const ended = operations.filter(({ state }) => state !== 'running');
  if (ended.length <= endedOperationsMax) return operations;
  const oldest = new Set(ended.slice(0, ended.length - endedOperationsMax));
  return operations.filter((each) => !oldest.has(each));
}

function truncateProgress(progress: string): string {
  return progress.length <= progressLengthMax ? progress : progress.slice(0, progressLengthMax);
}
