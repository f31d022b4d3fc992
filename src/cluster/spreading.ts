/**
 * Evens out replicas and leaders over the nodes of a cluster in which nothing else is going on, so that a
 * node that joined gets its share. Pure: what to do next follows from the topology alone.
 *
 * A replica moves only from a node with more than its share to one with less: where the giver's
 * `(replicas - 1/2) / weight` is above the receiver's `(replicas + 1/2) / weight`. Each such move lowers
 * the sum of `replicas² / weight` over all nodes, so they end, and none is ever taken back.
 */
import type { GroupId, NodeId } from '../../raft/index.js';
import { spreadLeaders } from '../meta/leader-spread.js';
import { openMigrations } from '../meta/migrations.js';
import { settingOf } from '../meta/settings.js';
import {
  hostOf,
  nodeOf,
  replacementOf,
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

export interface Load {
  readonly node: NodeRecord;
  replicas: number;
  leads: number;
}

/** A topology is a value: a thousand shards are not counted again each second. */
const replicaMoves = new WeakMap<Topology, ReplicaMove | 'none'>();

/** Tells whether one more replica may move: the cluster is whole, and all nodes have been up for `spreadAfterMs`. */
export function isAtRest(topology: Topology, wallMs: number): boolean {
  const { nodes, operations, settings } = topology;
  const restMs = settingOf(settings, 'spreadAfterMs');
  const moves = operations.filter(({ state }) => state === 'running');
  return (
    isWhole(topology) &&
    nodes.every(
      ({ state, stateSinceMs }) => state === 'removed' || wallMs - stateSinceMs >= restMs,
    ) &&
    moves.length < settingOf(settings, 'spreadMax')
  );
}

/**
 * Tells whether nothing is lost, leaving or under way, except replicas that move. Never below level 4, where the
 * settings that limit the spreading cannot be changed.
 */
export function isWhole(topology: Topology): boolean {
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
  const known = replicaMoves.get(topology) ?? findReplicaMove(topology) ?? 'none';
  replicaMoves.set(topology, known);
  return known === 'none' ? undefined : known;
}

/** Shards that another one of their replicas should lead. */
export function leaderMoves({ shards, nodes }: Topology): readonly LeaderMove[] {
  const weights = new Map(
    nodes.filter(({ state }) => state === 'up').map(({ id, weight }) => [id, weight]),
  );
  const lists = shards.map(({ replicas }) => replicas.map(({ node }) => node));
  return spreadLeaders(lists, weights).flatMap(([first], at) => {
    const shard = shards[at];
    const isMove = shard !== undefined && first !== undefined && first !== shard.replicas[0]?.node;
    return isMove ? [{ shard: shard.id, node: first }] : [];
  });
}

/** Moves from the node with most for its weight to the one with least, as far as hosts allow it. */
function findReplicaMove(topology: Topology): ReplicaMove | undefined {
  const loads = loadsOf(topology);
  const givers = loads.toSorted((a, b) => share(b, -0.5) - share(a, -0.5));
  const receivers = loads.toSorted((a, b) => share(a, 0.5) - share(b, 0.5));
  for (const giver of givers) {
    for (const receiver of receivers) {
      if (share(giver, -0.5) <= share(receiver, 0.5)) break;
      const shard = shardToMove(topology, giver, receiver);
      if (shard !== undefined)
        return { shard: shard.id, from: giver.node.id, to: receiver.node.id };
    }
  }
  return undefined;
}

export function loadsOf({ nodes, shards }: Topology): readonly Load[] {
  const loads = new Map(
    nodes
      .filter(({ state }) => state === 'up')
      .map((node): [NodeId, Load] => [node.id, { node, replicas: 0, leads: 0 }]),
  );
  for (const { replicas } of shards) {
    replicas.forEach(({ node }, at) => {
      const load = loads.get(node);
      if (load === undefined) return;
      load.replicas++;
      if (at === 0) load.leads++;
    });
  }
  return [...loads.values()];
}

export function share({ node, replicas }: Load, step: number): number {
  return (replicas + step) / node.weight;
}

/** One that the giver leads, if the receiver leads too little: the new replica takes the old one's place. */
function shardToMove(topology: Topology, giver: Load, receiver: Load): ShardRecord | undefined {
  const movable = topology.shards.filter((shard) => isMovable(topology, shard, giver, receiver));
  const wantsLeader =
    (giver.leads - 0.5) / giver.node.weight > (receiver.leads + 0.5) / receiver.node.weight;
  const suits = movable.find(
    ({ replicas }) => (replicas[0]?.node === giver.node.id) === wantsLeader,
  );
  return suits ?? movable[0];
}

/** The giver has a replica of it that is not moving, and none of the others is on the receiver's host. */
function isMovable(
  topology: Topology,
  { id, replicas }: ShardRecord,
  giver: Load,
  receiver: Load,
): boolean {
  const host = hostOf(receiver.node);
  return (
    replacementOf(topology, id) === undefined &&
    replicas.some(({ node }) => node === giver.node.id) &&
    replicas.every(({ node }) => {
      const record = node === giver.node.id ? undefined : nodeOf(topology, node);
      return record === undefined || hostOf(record) !== host;
    })
  );
}
