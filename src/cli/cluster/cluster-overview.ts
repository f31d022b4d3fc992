/**
 * Combines the topology, which is the desired state, with the status that each node reports, and
 * derives the cluster's health problems. The operator commands display this overview.
 */
import type {
  GroupStatusMessage,
  NodeInfo,
  ShardInfo,
  StatusReply,
  TopologyReply,
} from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { KvError } from '../../errors.js';
import { Unhealthy } from '../output.js';

/** The group id of the metadata group. Shard ids start at 1. */
export const metadataGroupId = 0;

/** The timeout for a node's status request. */
const statusTimeoutMs = 3000;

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
  /** The nodes whose replica is a voter and is not being rebuilt from a snapshot. */
  readonly availableNodes: readonly number[];
  /** A description of why the group is unhealthy, or '' if it is healthy. */
  readonly problem: string;
}

export interface ClusterOverview {
  readonly topology: TopologyReply;
  /** All nodes except the removed ones. */
  readonly nodes: readonly NodeStatus[];
  /** All Raft groups, with the metadata group first. */
  readonly groups: readonly GroupOverview[];
  /** One sentence for each problem that makes the cluster unhealthy. */
  readonly problems: readonly string[];
  /**
   * Warnings from the nodes. They need an operator's attention, but do not make the cluster
   * unhealthy.
   */
  readonly warnings: readonly string[];
}

/** Fetches the topology. Rejects with Unhealthy if the cluster has not been initialized. */
export async function fetchTopology(client: QuorateClient): Promise<TopologyReply> {
  const topology = await client.topology();
  if (topology.version > 0) return topology;
  throw new Unhealthy(
    'no cluster exists yet: create one with quorate cluster init --shards N --replicas N',
  );
}

/**
 * Fetches the topology and the status of every node. Rejects only if the topology is unavailable.
 */
export async function fetchClusterOverview(client: QuorateClient): Promise<ClusterOverview> {
  const topology = await fetchTopology(client);
  const present = topology.nodes.filter(({ state }) => state !== 'removed');
  const nodes = await Promise.all(present.map((node) => fetchNodeStatus(client, node)));
  const groups = [
    buildGroupOverview(
      {
        shardId: metadataGroupId,
        nodes: topology.metadataNodes,
        replication: topology.metadataNodes.length,
      },
      nodes,
    ),
    ...topology.shards.map((shard) => buildGroupOverview(shard, nodes)),
  ];
  const problems = [
    ...nodes.map(describeNodeProblem),
    ...groups.map(({ name, problem }) => (problem === '' ? '' : `${name}: ${problem}`)),
  ].filter((problem) => problem !== '');
  const warnings = nodes.flatMap(({ node, reply }) =>
    (reply?.warnings ?? []).map((text) => `node ${node.nodeId}: ${text}`),
  );
  return { topology, nodes, groups, problems, warnings };
}

async function fetchNodeStatus(client: QuorateClient, node: NodeInfo): Promise<NodeStatus> {
  try {
    const reply = await client.status(node.clientAddress, { timeoutMs: statusTimeoutMs });
    if (reply.nodeId === node.nodeId) return { node, reply, error: '' };
    return {
      node,
      reply: undefined,
      error: `is not at ${node.clientAddress}: node ${reply.nodeId} answers there`,
    };
  } catch (error) {
    const why = error instanceof KvError ? error.code : String(error);
    return { node, reply: undefined, error: `does not answer at ${node.clientAddress} (${why})` };
  }
}

function describeNodeProblem({ node, reply, error }: NodeStatus): string {
  const name = `node ${node.nodeId}`;
  if (reply === undefined) return `${name} ${error}`;
  if (reply.diskFull) return `${name}: disk nearly full: free space there`;
  return node.state === 'suspect' || node.state === 'down' ? `${name} is ${node.state}` : '';
}

function buildGroupOverview(
  shard: Pick<ShardInfo, 'shardId' | 'nodes' | 'replication'>,
  nodes: readonly NodeStatus[],
): GroupOverview {
  const { shardId: id, nodes: wanted, replication } = shard;
  const replicas = new Map<number, GroupStatusMessage>();
  const silent = new Set<number>();
  for (const { node, reply } of nodes) {
    if (reply === undefined) silent.add(node.nodeId);
    const found = reply?.groups.find(({ groupId }) => groupId === id);
    if (found !== undefined) replicas.set(node.nodeId, found);
  }
  const leader = findLeader(replicas);
  const availableNodes = (leader?.status.voters ?? [])
    .filter((node) => replicas.get(node)?.restoring === false)
    .sort((a, b) => a - b);
  return {
    id,
    name: id === metadataGroupId ? 'metadata' : `shard ${id}`,
    nodes: wanted,
    replication,
    leader,
    replicas,
    availableNodes,
    problem: describeGroupProblem({
      wanted,
      replication,
      leader,
      availableNodes,
      replicas,
      silent,
    }),
  };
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

function describeGroupProblem({
  wanted,
  replication,
  leader,
  availableNodes,
  replicas,
  silent,
}: Pick<GroupOverview, 'replication' | 'leader' | 'availableNodes' | 'replicas'> & {
  readonly wanted: readonly number[];
  readonly silent: ReadonlySet<number>;
}): string {
  if (leader === undefined) return 'no reachable leader';
  if (availableNodes.length >= replication) return '';
  const lacking = wanted
    .filter((node) => !availableNodes.includes(node))
    .map((node) => {
      const state = silent.has(node)
        ? 'does not answer'
        : describeReplicaState(replicas.get(node), leader.status);
      return `node ${node} ${state}`;
    });
  const few = wanted.length < replication ? [`only ${wanted.length} placed`] : [];
  return `${availableNodes.length} of ${replication} replicas: ${[...few, ...lacking].join(', ')}`;
}

function describeReplicaState(
  replica: GroupStatusMessage | undefined,
  leader: GroupStatusMessage,
): string {
  if (replica === undefined) return 'has no replica yet';
  if (replica.restoring) return 'is being rebuilt from a snapshot';
  return leader.learners.length > 0 ? 'is catching up with the leader' : 'does not vote yet';
}

/** Formats the slot ranges of a shard, such as '0-4095 8192'. */
export function formatShardSlots({ slots }: TopologyReply, shard: number): string {
  return slots
    .filter(({ shardId }) => shardId === shard)
    .map(({ first, last }) => (first === last ? String(first) : `${first}-${last}`))
    .join(' ');
}

/** Returns the node with this id, or throws an error that lists the existing ids. */
export function requireNode({ topology }: Pick<ClusterOverview, 'topology'>, id: number): NodeInfo {
  const found = topology.nodes.find(({ nodeId }) => nodeId === id);
  if (found !== undefined) return found;
  throw new Error(
    `cluster '${topology.clusterId}' has no node ${id}: its nodes are ` +
      topology.nodes.map(({ nodeId }) => nodeId).join(', '),
  );
}

/** Returns the shard with this id, or throws an error that says which shards exist. */
export function requireShard(
  { topology }: Pick<ClusterOverview, 'topology'>,
  id: number,
): ShardInfo {
  const found = topology.shards.find(({ shardId }) => shardId === id);
  if (found !== undefined) return found;
  const last = topology.shards.at(-1)?.shardId ?? 0;
  throw new Error(
    `cluster '${topology.clusterId}' has no shard ${id}: it has ${topology.shards.length} shards, ` +
      `the last one is ${last} (quorate shard list)`,
  );
}
