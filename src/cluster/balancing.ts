/**
 * Balances replicas and leaders across the nodes of a healthy cluster, so that a new node receives
 * its share. The functions are pure: the next move depends only on the topology.
 *
 * A replica moves only if the donor's `(replicas - 1/2) / weight` exceeds the receiver's `(replicas
 * + 1/2) / weight`. For example, with equal weights a replica moves from a node with 5 to a node
 * with 3, but not to one with 4. Each move lowers the sum of `replicas² / weight`, so balancing
 * terminates and never oscillates.
 */
import type { GroupId, NodeId } from '../../raft/index.js';
import { hasFeature } from '../config/level.js';
import { balanceLeaders } from '../meta/topology/leader-balancing.js';
import { listOpenMigrations } from '../meta/topology/migrations.js';
import { getSetting } from '../meta/topology/settings.js';
import {
  getNodeHost,
  findNode,
  findRunningReplacement,
  type NodeRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology/topology.js';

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
  /** The number of shards whose preferred leader is on this node. */
  leaders: number;
}

/**
 * Caches the next move for each topology, so that the controller does not recount a thousand shards
 * every second.
 */
const replicaMoveCache = new WeakMap<Topology, ReplicaMove | 'none'>();

/**
 * Returns true if another balancing move may start: the cluster is healthy, all nodes have been up
 * for `spreadAfterMs`, and fewer than `spreadMax` moves are running.
 */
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
 * Returns true if all nodes are up, all shards are fully replicated, and nothing but replica moves
 * is running. Always returns false below cluster level 4, where operators could not change the
 * settings that limit balancing.
 */
export function isClusterHealthy(topology: Topology): boolean {
  const { level, nodes, operations, shards } = topology;
  const moves = operations.filter(({ state }) => state === 'running');
  return (
    hasFeature(level, 'balancing') &&
    nodes.every(({ state }) => state === 'removed' || state === 'up') &&
    moves.every(({ replacement }) => replacement !== undefined) &&
    listOpenMigrations(topology).every(({ state }) => state === 'paused') &&
    shards.every(({ replicas, replication }) => replicas.length >= replication)
  );
}

/** Returns the next replica move, or undefined if no move would improve the balance. */
export function nextReplicaMove(topology: Topology): ReplicaMove | undefined {
  const known = replicaMoveCache.get(topology) ?? findReplicaMove(topology) ?? 'none';
  replicaMoveCache.set(topology, known);
  return known === 'none' ? undefined : known;
}

/** Lists the changes of preferred leader that balance leadership across the nodes. */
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

/**
 * Finds a move from the most loaded to the least loaded node, relative to weight, that keeps a
 * shard's replicas on different hosts.
 */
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

/** Returns the node's replica count, adjusted by `step`, relative to the node's weight. */
export function replicasPerWeight({ node, replicas }: NodeLoad, step: number): number {
  return (replicas + step) / node.weight;
}

/**
 * Chooses which shard's replica moves from `donor` to `receiver`. The new replica inherits the old
 * one's role as preferred leader. So if the receiver leads too few shards, a shard that the donor
 * leads is chosen, and otherwise one that the donor does not lead.
 */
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

/**
 * Returns true if the donor has a replica of the shard, the shard has no running replacement, and
 * none of its other replicas is on the receiver's host.
 */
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
