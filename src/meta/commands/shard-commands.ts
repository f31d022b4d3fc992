/**
 * Applies the metadata commands that create shards and change the desired replicas of a shard or of
 * the metadata group.
 */
import { groupId, nodeId, replicaId, type GroupId } from '../../../raft/index.js';
import { rejectTooFewHosts, validateReplication, replicationMax } from './init-command.js';
import type { CommandOf, Rejection } from './schema.js';
import {
  changed,
  checkHostAntiAffinity,
  checkPlacement,
  isRejection,
  requireShard,
  requireUpNode,
  rejected,
  unchanged,
  withShard,
  type CommandEffect,
} from './effect.js';
import { startOperation } from './operations.js';
import { Placement } from '../topology/placement.js';
import {
  findNode,
  findRunningReplacement,
  type NodeRecord,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from '../topology/topology.js';

/** The maximum number of shards, which equals the number of hash slots. */
export const shardsMax = 16_384;

export function applyAddReplica(
  topology: Topology,
  command: CommandOf<'addReplica'>,
): CommandEffect {
  const shard = requireShardWithoutReplacement(topology, command.shard);
  if (isRejection(shard)) return shard;
  const present = shard.replicas.find(({ node }) => node === command.node);
  if (present !== undefined) return unchanged({ replica: present.replica });
  const node = requireUpNode(topology, command.node);
  if (isRejection(node)) return node;
  if (shard.replicas.length >= replicationMax)
    return rejected(
      'tooManyReplicas',
      `shard ${shard.id} has ${shard.replicas.length} replicas, the limit is ${replicationMax}: ` +
        'remove or replace one',
    );
  const hostConflict = checkHostAntiAffinity(topology, shard.replicas, node, `shard ${shard.id}`);
  if (hostConflict !== undefined) return hostConflict;
  const { replica, topology: next } = allocateReplica(topology, node);
  const replicas = [...shard.replicas, replica];
  // An explicit request for one more replica also raises the shard's replication factor.
  const replication = Math.max(shard.replication, replicas.length);
  return changed(withShard(next, { ...shard, replicas, replication }), {
    replica: replica.replica,
  });
}

/**
 * Removes a replica and lowers the shard's replication factor, so that automatic repair does not
 * add it back.
 */
export function applyRemoveReplica(
  topology: Topology,
  command: CommandOf<'removeReplica'>,
): CommandEffect {
  const shard = requireShardWithoutReplacement(topology, command.shard);
  if (isRejection(shard)) return shard;
  const leaving = requireReplicaOnNode(shard, command.node);
  if (isRejection(leaving)) return leaving;
  const replicas = shard.replicas.filter((each) => each !== leaving);
  if (replicas.length === 0)
    return rejected(
      'lastReplica',
      `replica ${leaving.replica} on node ${leaving.node} is the last one of shard ${shard.id}: ` +
        'add a replica on another node first',
    );
  const risk = checkQuorumRemains(topology, shard, replicas);
  if (risk !== undefined) return risk;
  const replication = Math.min(shard.replication, replicas.length);
  return changed(withShard(topology, { ...shard, replicas, replication }), {
    replica: leaving.replica,
  });
}

/**
 * Starts a replica replacement. The new replica takes the old one's position in the shard's list,
 * and both exist until the operation ends.
 */
export function applyReplaceReplica(
  topology: Topology,
  command: CommandOf<'replaceReplica'>,
): CommandEffect {
  const repeated = findRepeatedReplacement(topology, command);
  if (repeated !== undefined) return repeated;
  const shard = requireShardWithoutReplacement(topology, command.shard);
  if (isRejection(shard)) return shard;
  const from = requireReplicaOnNode(shard, command.from);
  if (isRejection(from)) return from;
  const node = requireUpNode(topology, command.to);
  if (isRejection(node)) return node;
  const rest = shard.replicas.filter((each) => each !== from);
  const hostConflict =
    from.node === node.id
      ? rejected(
          'sharedHost',
          `node ${node.id} cannot replace its own replica of shard ${shard.id}: choose another node`,
        )
      : checkHostAntiAffinity(topology, rest, node, `shard ${shard.id}`);
  if (hostConflict !== undefined) return hostConflict;
  const { replica: to, topology: issued } = allocateReplica(topology, node);
  const replicas = shard.replicas.map((each) => (each === from ? to : each));
  const { topology: opened, id } = startOperation(
    withShard(issued, { ...shard, replicas }),
    {
      kind: 'replaceReplica',
      what:
        `shard ${shard.id}: replica ${from.replica} on node ${from.node} -> ` +
        `replica ${to.replica} on node ${to.node}`,
      node: from.node,
      replacement: { shard: shard.id, from, to },
    },
    command.nowMs,
  );
  return changed(opened, { replica: to.replica, operation: id });
}

/**
 * Moves each preferred leader to the front of its shard's replica list. If one change is rejected,
 * none is applied.
 */
export function applySetLeaders(
  topology: Topology,
  command: CommandOf<'setLeader'> | CommandOf<'setLeaders'>,
): CommandEffect {
  let next = topology;
  for (const { shard: id, node } of command.kind === 'setLeader' ? [command] : command.leaders) {
    const shard = requireShard(next, id);
    if (isRejection(shard)) return shard;
    const first = requireReplicaOnNode(shard, node);
    if (isRejection(first)) return first;
    if (shard.replicas[0] === first) continue;
    const replicas = [first, ...shard.replicas.filter((each) => each !== first)];
    next = withShard(next, { ...shard, replicas });
  }
  return next === topology ? unchanged() : changed(next);
}

export function applyCreateShard(
  topology: Topology,
  command: CommandOf<'createShard'>,
): CommandEffect {
  const { replication, placement } = command;
  const created =
    checkPlacement(topology, placement, { count: 1, replication }) ??
    createShard(topology, replication, placement?.[0]);
  return isRejection(created) ? created : changed(created.topology, { shard: created.id });
}

/** Adds a shard that owns no slots yet. If `nodes` are given, they must have passed `checkPlacement`. */
export function createShard(
  topology: Topology,
  replication: number,
  nodes: readonly number[] | undefined,
): { readonly topology: Topology; readonly id: GroupId } | Rejection {
  const problem = validateReplication(replication);
  if (problem !== undefined) return problem;
  if (topology.shards.length >= shardsMax)
    return rejected(
      'tooManyShards',
      `the cluster has ${shardsMax} shards, one for each slot, which is the limit: merge some first`,
    );
  const placement = Placement.ignoringZones(topology);
  if (replication > placement.hostCount) return rejectTooFewHosts(replication, placement.hostCount);
  let { replica } = topology.next;
  const replicas = (nodes?.map(nodeId) ?? placement.placeShard(replication)).map(
    (node): ReplicaRecord => ({ replica: replicaId(replica++), node }),
  );
  const id = groupId(topology.next.shard);
  const shard: ShardRecord = { id, replicas, replication, founders: replicas, birthSlots: [] };
  return {
    topology: {
      ...topology,
      shards: [...topology.shards, shard],
      next: { ...topology.next, replica, shard: id + 1 },
    },
    id,
  };
}

export function applySetMetadata(
  topology: Topology,
  command: CommandOf<'setMetadata'>,
): CommandEffect {
  const { nodes } = command;
  const rejectMetadata = (message: string): Rejection => rejected('badMetadata', message);
  if (nodes.length < 1 || nodes.length > replicationMax)
    return rejectMetadata(
      `the metadata group needs 1 to ${replicationMax} nodes, got ${nodes.length}`,
    );
  if (new Set(nodes).size < nodes.length)
    return rejectMetadata(`a node is given twice in ${nodes.join(', ')}: name each node once`);
  const kept = topology.metadata.filter(({ node }) => nodes.some((id) => id === node));
  if (kept.length === nodes.length && kept.length === topology.metadata.length) return unchanged();
  if (kept.length === 0)
    return rejectMetadata(
      'no node of the metadata group would stay, and its data would be lost: keep one',
    );
  let next = topology;
  const metadata = [...kept];
  for (const id of nodes.filter((each) => !kept.some(({ node }) => node === each))) {
    const node = requireUpNode(next, id);
    if (isRejection(node)) return node;
    const hostConflict = checkHostAntiAffinity(next, metadata, node, 'the metadata group');
    if (hostConflict !== undefined) return hostConflict;
    const issued = allocateReplica(next, node);
    metadata.push(issued.replica);
    next = issued.topology;
  }
  return changed({ ...next, metadata });
}

/** Returns the shard, or a rejection if it is unknown or one of its replicas is being replaced. */
function requireShardWithoutReplacement(topology: Topology, id: number): ShardRecord | Rejection {
  const shard = requireShard(topology, id);
  if (isRejection(shard)) return shard;
  const running = findRunningReplacement(topology, shard.id);
  if (running === undefined) return shard;
  return rejected(
    'operationRunning',
    `shard ${id} is replacing its replica on node ${running.from.node} with one on node ` +
      `${running.to.node}: wait until that ends, or cancel it`,
  );
}

function findRepeatedReplacement(
  topology: Topology,
  { shard, from, to }: CommandOf<'replaceReplica'>,
): CommandEffect | undefined {
  for (const { id, state, replacement } of topology.operations) {
    if (state !== 'running' || replacement?.shard !== shard) continue;
    if (replacement.from.node === from && replacement.to.node === to)
      return unchanged({ replica: replacement.to.replica, operation: id });
  }
  return undefined;
}

function requireReplicaOnNode(shard: ShardRecord, node: number): ReplicaRecord | Rejection {
  if (shard.readers?.some((reader) => reader.node === node))
    return rejected(
      'badNode',
      `node ${node} is a read replica, which holds every shard and never leads: choose another node`,
    );
  return (
    shard.replicas.find((replica) => replica.node === node) ??
    rejected(
      'unknownReplica',
      `shard ${shard.id} has no replica on node ${node}: it has them on nodes ` +
        shard.replicas.map((replica) => replica.node).join(', '),
    )
  );
}

/**
 * Rejects a replica removal that would leave the shard without a majority of replicas on live
 * nodes.
 */
function checkQuorumRemains(
  topology: Topology,
  shard: ShardRecord,
  left: readonly ReplicaRecord[],
): Rejection | undefined {
  const alive = left.filter(({ node }) => {
    const state = findNode(topology, node)?.state;
    return state === 'up' || state === 'draining';
  }).length;
  if (2 * alive > left.length) return undefined;
  return rejected(
    'quorumAtRisk',
    `shard ${shard.id} would keep ${left.length} replicas, and those on nodes that are up (${alive}) ` +
      'would be no majority: remove or replace a replica on a node that is down, or restart such a ' +
      'node first',
  );
}

function allocateReplica(
  topology: Topology,
  { id }: NodeRecord,
): { readonly replica: ReplicaRecord; readonly topology: Topology } {
  const replica = { replica: replicaId(topology.next.replica), node: id };
  const next = { ...topology.next, replica: replica.replica + 1 };
  return { replica, topology: { ...topology, next } };
}
