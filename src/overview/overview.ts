/**
 * Combines the topology, which is the desired state, with the status that each node reports. The
 * operator commands and the dashboard display this overview.
 */
import type {
  GroupStatusMessage,
  NodeInfo,
  ShardInfo,
  StatusReply,
  TopologyReply,
} from '../../proto/messages.js';
import { describeWrongNode, KvError } from '../runtime/errors.js';
import { formatNames } from './format.js';
import { isUnfinished } from './slot-moves.js';
import { isQuorum, isVotingReplica, isWorkingVoter, listVoters, needsSnapshot } from './voters.js';

/** The group id of the metadata group. Shard ids start at 1. */
export const metadataGroupId = 0;

export interface NodeStatus {
  readonly node: NodeInfo;
  /** The node's status. It is undefined if the node did not reply, and `error` then says why. */
  readonly reply: StatusReply | undefined;
  readonly error: string;
}

export interface GroupOverview {
  readonly id: number;
  /** The display name, such as 'shard 3' or 'metadata'. */
  readonly name: string;
  /** The nodes that should hold a replica according to the topology. */
  readonly nodes: readonly number[];
  /** The desired number of replicas. */
  readonly replication: number;
  /** The leader's node and status, or undefined if no node claims leadership. */
  readonly leader: { readonly node: number; readonly status: GroupStatusMessage } | undefined;
  /** The status of each replica by node id, for the nodes that replied. */
  readonly replicas: ReadonlyMap<number, GroupStatusMessage>;
  /** The nodes that still vote, although the topology no longer lists them. */
  readonly leavingNodes: readonly number[];
  /** The nodes, listed or leaving, whose replica votes, is not quarantined and needs no snapshot. */
  readonly availableNodes: readonly number[];
  /**
   * How many of the desired replicas the group has. Leaving voters stand in for a minority of the
   * listed replicas. They do not count if the group cannot do without them, because whoever reads
   * the list would take their nodes for dispensable.
   */
  readonly completeReplicas: number;
  /** The number of slots that the slot map gives to this shard, and that it does not serve. */
  readonly unservedSlots: number;
  /** A description of why the group is unhealthy, or '' if it is healthy. */
  readonly problem: string;
}

export interface ClusterOverview {
  readonly topology: TopologyReply;
  /** All nodes except the removed ones. */
  readonly nodes: readonly NodeStatus[];
  /** All Raft groups, with the metadata group first. */
  readonly groups: readonly GroupOverview[];
}

/** Names Raft groups by their ids, such as 'the metadata group and shards 1 and 2'. */
export function nameGroups(ids: readonly number[]): string {
  const shards = ids.filter((id) => id !== metadataGroupId);
  return [
    ...(shards.length < ids.length ? ['the metadata group'] : []),
    ...(shards.length > 0 ? [formatNames('shard', shards)] : []),
  ].join(' and ');
}

/** Returns the status of the metadata leader, which is the most recent, or else that of any node. */
export function findLeadingReply({
  nodes,
  groups,
}: Pick<ClusterOverview, 'nodes' | 'groups'>): StatusReply | undefined {
  const leader = groups.find(({ id }) => id === metadataGroupId)?.leader?.node;
  const source =
    nodes.find(({ node }) => node.nodeId === leader) ?? nodes.find(({ reply }) => reply);
  return source?.reply;
}

/** Returns true if a group needs the node: the topology lists it, or it still votes. Read replicas do not count. */
export function holdsReplica({ nodes, leavingNodes }: GroupOverview, node: number): boolean {
  return nodes.includes(node) || leavingNodes.includes(node);
}

/** A leader that has lost its majority still claims leadership until its next check. */
export function hasQuorum({
  leader,
  replicas,
}: Pick<GroupOverview, 'leader' | 'replicas'>): boolean {
  if (leader === undefined) return false;
  return isQuorum(leader.status, (node) => {
    const replica = replicas.get(node);
    return replica !== undefined && isVotingReplica(replica, leader.status);
  });
}

/** Returns true if the cluster is a standby whose promotion has not finished. */
export function awaitsPromotion({ standby }: TopologyReply): boolean {
  return (standby?.state ?? 'promoted') !== 'promoted';
}

/** Asks every node for its status. A node that does not answer is part of the result. */
export async function gatherOverview(
  topology: TopologyReply,
  fetchStatus: (node: NodeInfo) => Promise<StatusReply>,
): Promise<ClusterOverview> {
  const present = topology.nodes.filter(({ state }) => state !== 'removed');
  const nodes = await Promise.all(present.map((node) => fetchNodeStatus(node, fetchStatus)));
  const replicasByGroup = new Map<number, Map<number, GroupStatusMessage>>();
  for (const { node, reply } of nodes)
    for (const status of reply?.groups ?? []) {
      const replicas = replicasByGroup.get(status.groupId) ?? new Map<number, GroupStatusMessage>();
      replicasByGroup.set(status.groupId, replicas.set(node.nodeId, status));
    }
  const silent = new Set(nodes.flatMap(({ node, reply }) => (reply ? [] : [node.nodeId])));
  const { metadataNodes, shards } = topology;
  const groups = [
    { shardId: metadataGroupId, nodes: metadataNodes, replication: metadataNodes.length },
    ...shards,
  ].map((shard) =>
    buildGroupOverview(shard, replicasByGroup.get(shard.shardId) ?? new Map(), silent),
  );
  // The slots of a standby are unserved by design, so they are not reported as a problem.
  if (awaitsPromotion(topology)) return { topology, nodes, groups };
  return { topology, nodes, groups: markUnservedSlots(topology, groups) };
}

/**
 * Compares the slots that the shards serve with the slot map. The map lags behind
 * migrations, so a shard's deficit counts only if the cluster as a whole lacks more slots than may
 * be moving. A shard without a leader is left out, because it is reported anyway.
 */
function markUnservedSlots(
  { slots, migrations }: TopologyReply,
  groups: readonly GroupOverview[],
): readonly GroupOverview[] {
  const expected = new Map<number, number>();
  const add = (shard: number, count: number): void => {
    expected.set(shard, (expected.get(shard) ?? 0) + count);
  };
  for (const { shardId, first, last } of slots) add(shardId, last - first + 1);
  for (const { source, slotCount, moved } of migrations.filter(isUnfinished))
    add(source, moved - slotCount);
  const countDeficit = ({ id, leader, replicas }: GroupOverview): number => {
    // A new leader may have applied less than its followers.
    const served = Math.max(...Array.from(replicas.values(), (status) => status.slots));
    return leader === undefined ? 0 : (expected.get(id) ?? 0) - served;
  };
  if (groups.reduce((sum, group) => sum + countDeficit(group), 0) <= 0) return groups;
  return groups.map((group) => {
    const unservedSlots = countDeficit(group);
    if (unservedSlots <= 0) return group;
    const problems = [`does not serve ${unservedSlots} of its slots`, group.problem];
    return { ...group, unservedSlots, problem: problems.filter(Boolean).join('; ') };
  });
}

async function fetchNodeStatus(
  node: NodeInfo,
  fetchStatus: (node: NodeInfo) => Promise<StatusReply>,
): Promise<NodeStatus> {
  try {
    return { node, reply: await fetchStatus(node), error: '' };
  } catch (error) {
    const other = describeWrongNode(error);
    if (other !== undefined)
      return { node, reply: undefined, error: `is not at ${node.clientAddress}: ${other}` };
    const why = error instanceof KvError ? error.code : String(error);
    return { node, reply: undefined, error: `does not answer at ${node.clientAddress} (${why})` };
  }
}

function buildGroupOverview(
  shard: Pick<ShardInfo, 'shardId' | 'nodes' | 'replication'>,
  replicas: ReadonlyMap<number, GroupStatusMessage>,
  silent: ReadonlySet<number>,
): GroupOverview {
  const { shardId: id, nodes: wanted, replication } = shard;
  const leader = findLeader(replicas);
  // Without a leader, the longest log has the best guess of the membership.
  const latest =
    leader?.status ?? [...replicas.values()].sort((a, b) => b.lastIndex - a.lastIndex)[0];
  const voters = latest === undefined ? [] : listVoters(latest);
  const availableNodes = voters.filter((node) => {
    const replica = replicas.get(node);
    return leader !== undefined && isWorkingVoter(replica, leader.status) && !replica?.quarantine;
  });
  const listed = availableNodes.filter((node) => wanted.includes(node)).length;
  const group = {
    id,
    name: id === metadataGroupId ? 'metadata' : `shard ${id}`,
    nodes: wanted,
    replication,
    leader,
    replicas,
    leavingNodes: voters.filter((node) => !wanted.includes(node)),
    availableNodes,
    completeReplicas: 2 * listed > wanted.length ? availableNodes.length : listed,
    unservedSlots: 0,
  };
  return { ...group, problem: describeGroupProblem(group, silent) };
}

/**
 * Returns the leader with the highest term, because a deposed leader may still claim leadership.
 */
function findLeader(replicas: ReadonlyMap<number, GroupStatusMessage>): GroupOverview['leader'] {
  let leader: GroupOverview['leader'];
  for (const [node, status] of replicas) {
    if (status.role === 'leader' && status.term > (leader?.status.term ?? -1))
      leader = { node, status };
  }
  return leader;
}

function describeGroupProblem(
  group: Omit<GroupOverview, 'problem'>,
  silent: ReadonlySet<number>,
): string {
  const { nodes, leavingNodes, availableNodes, completeReplicas, replication, leader } = group;
  if (leader === undefined) return 'no reachable leader';
  if (completeReplicas >= replication && hasQuorum(group)) return '';
  const states = [...nodes, ...leavingNodes].flatMap((node) => {
    if (silent.has(node)) return `node ${node} does not answer`;
    if (leavingNodes.includes(node)) return `node ${node} is leaving but still votes`;
    if (availableNodes.includes(node)) return [];
    return `node ${node} ${describeReplicaState(group.replicas.get(node), leader.status)}`;
  });
  const few = nodes.length < replication ? [`only ${nodes.length} placed`] : [];
  return `${completeReplicas} of ${replication} replicas: ${[...few, ...states].join(', ')}`;
}

function describeReplicaState(
  replica: GroupStatusMessage | undefined,
  leader: GroupStatusMessage,
): string {
  if (replica === undefined) return 'has no replica yet';
  if (replica.restoring) return 'is being rebuilt from a snapshot';
  if (replica.quarantine) return 'is out of service';
  if (isVotingReplica(replica, leader) && needsSnapshot(replica, leader))
    return 'waits for a snapshot';
  return leader.learners.length > 0 ? 'is catching up with the leader' : 'does not vote yet';
}
