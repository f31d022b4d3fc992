/**
 * Evens out replicas and leaders over the nodes of a cluster in which nothing else is going on, so that a
 * node that joined gets its share. Pure: what to do next follows from the topology alone.
 *
 * A replica moves only from a node with more than its share to one with less: where the giver's
 * `(replicas - 1/2) / weight` is above the receiver's `(replicas + 1/2) / weight`. Each such move lowers
 * the sum of `replicas² / weight` over all nodes, so they end, and none is ever taken back.
 */
import type { GroupId, NodeId } from '../../raft/index.js';
import { balanceLeaders } from '../meta/leader-spread.js';
import { openMigrations } from '../meta/migrations.js';
import { getSetting } from '../meta/settings.js';
import {
  getNodeHost,
  findNode,
  findRunningReplacement,
  type NodeRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology.js';

export interface ReplicaMove {
  readonly shard: GroupId;
  readonly from: NodeId;
  readonly to: NodeId;
}

export interface LeaderMove {
  readonly shard: GroupId;
  readonly node: NodeId;
}

export interface NodeLoad {
  readonly node: NodeRecord;
  replicas: number;
  leaders: number;
}

/** A topology is a value: a thousand shards are not counted again each second. */
const replicaMoveCache = new WeakMap<Topology, ReplicaMove | 'none'>();

/** Tells whether one more replica may move: the cluster is whole, and all nodes have been up for `spreadAfterMs`. */
export function isReadyForBalancing(topology: Topology, wallMs: number): boolean {
  const { nodes, operations, settings } = topology;
  const stableMs = getSetting(settings, 'spreadAfterMs');
  const moves = operations.filter(({ state }) => state === 'running');
  return (
    isClusterHealthy(topology) &&
    nodes.every(
      ({ state, stateSinceMs }) => state === 'removed' || wallMs - stateSinceMs >= stableMs,
    ) &&
    moves.length < getSetting(settings, 'spreadMax')
  );
}

/**
 * Tells whether nothing is lost, leaving or under way, except replicas that move. Never below level 4, where the
 * settings that limit the spreading cannot be changed.
 */
export function isClusterHealthy(topology: Topology): boolean {
  const { level, nodes, operations, shards } = topology;
  const moves = operations.filter(({ state }) => state === 'running');
  return (
    level >= 4 &&
    nodes.every(({ state }) => state === 'removed' || state === 'up') &&
    moves.every(({ replacement }) => replacement !== undefined) &&
    openMigrations(topology).every(({ state }) => state === 'paused') &&
    shards.every(({ replicas, replication }) => replicas.length >= replication)
  );
}

/** The replica to move next; undefined when that would even nothing out. */
export function nextReplicaMove(topology: Topology): ReplicaMove | undefined {
  const known = replicaMoveCache.get(topology) ?? findReplicaMove(topology) ?? 'none';
  replicaMoveCache.set(topology, known);
  return known === 'none' ? undefined : known;
}

/** Shards that another one of their replicas should lead. */
export function planLeaderMoves({ shards, nodes }: Topology): readonly LeaderMove[] {
  const weights = new Map(
    nodes.filter(({ state }) => state === 'up').map(({ id, weight }) => [id, weight]),
  );
  const lists = shards.map(({ replicas }) => replicas.map(({ node }) => node));
  return balanceLeaders(lists, weights).flatMap(([first], at) => {
    const shard = shards[at];
    const isMove = shard !== undefined && first !== undefined && first !== shard.replicas[0]?.node;
    return isMove ? [{ shard: shard.id, node: first }] : [];
  });
}

/** Moves from the node with most for its weight to the one with least, as far as hosts allow it. */
function findReplicaMove(topology: Topology): ReplicaMove | undefined {
  const loads = computeNodeLoads(topology);
  const donors = loads.toSorted((a, b) => replicasPerWeight(b, -0.5) - replicasPerWeight(a, -0.5));
  const receivers = loads.toSorted((a, b) => replicasPerWeight(a, 0.5) - replicasPerWeight(b, 0.5));
  for (const donor of donors) {
    for (const receiver of receivers) {
      if (replicasPerWeight(donor, -0.5) <= replicasPerWeight(receiver, 0.5)) break;
      const shard = chooseShardToMove(topology, donor, receiver);
      if (shard !== undefined)
        return { shard: shard.id, from: donor.node.id, to: receiver.node.id };
    }
  }
  return undefined;
}

export function computeNodeLoads({ nodes, shards }: Topology): readonly NodeLoad[] {
  const loads = new Map(
    nodes
      .filter(({ state }) => state === 'up')
      .map((node): [NodeId, NodeLoad] => [node.id, { node, replicas: 0, leaders: 0 }]),
  );
  for (const { replicas } of shards) {
    replicas.forEach(({ node }, at) => {
      const load = loads.get(node);
      if (load === undefined) return;
      load.replicas++;
      if (at === 0) load.leaders++;
    });
  }
  return [...loads.values()];
}

export function replicasPerWeight({ node, replicas }: NodeLoad, step: number): number {
  return (replicas + step) / node.weight;
}

/** One that the giver leads, if the receiver leads too little: the new replica takes the old one's place. */
function chooseShardToMove(
  topology: Topology,
  donor: NodeLoad,
  receiver: NodeLoad,
): ShardRecord | undefined {
  const movable = topology.shards.filter((shard) => isMovable(topology, shard, donor, receiver));
  const wantsLeader =
    (donor.leaders - 0.5) / donor.node.weight > (receiver.leaders + 0.5) / receiver.node.weight;
  const preferred = movable.find(
    ({ replicas }) => (replicas[0]?.node === donor.node.id) === wantsLeader,
  );
  return preferred ?? movable[0];
}

/** The giver has a replica of it that is not moving, and none of the others is on the receiver's host. */
function isMovable(
  topology: Topology,
  { id, replicas }: ShardRecord,
  donor: NodeLoad,
  receiver: NodeLoad,
): boolean {
  const host = getNodeHost(receiver.node);
  return (
    findRunningReplacement(topology, id) === undefined &&
    replicas.some(({ node }) => node === donor.node.id) &&
    replicas.every(({ node }) => {
      const record = node === donor.node.id ? undefined : findNode(topology, node);
      return record === undefined || getNodeHost(record) !== host;
    })
  );
}
