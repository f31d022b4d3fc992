/**
 * Balances a host's replicas across its instances (`quorate server --instances`). Such moves stay
 * within one failure domain, so they do not wait for `spreadAfterMs`. They use the same criterion
 * as balancing.ts, so cluster-wide balancing never reverses them. The functions are pure.
 */
import { instanceLabel } from '../config/instance-label.js';
import type { ClusterFigures } from './autopilot/figures.js';
import { Placement } from '../meta/topology/placement.js';
import { getSetting } from '../meta/topology/settings.js';
import { listVotingNodes } from '../meta/topology/readers.js';
import {
  getNodeHost,
  findNode,
  findShard,
  type NodeRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology/topology.js';
import {
  findBalancingObstacle,
  getHoldLeftMs,
  getLastManualChangeMs,
  computeNodeLoads,
  replicasPerWeight,
  type NodeLoad,
  type ReplicaMove,
} from './balancing.js';

/**
 * The maximum number of shards per host that are considered for the next move. Each candidate costs
 * a membership query to its leader. One candidate is too few, because another host may move that
 * shard first.
 */
const candidateShardsMax = 8;

export interface InstanceMove extends ReplicaMove {
  /** False while `spreadMax` replicas are already moving to this host. */
  readonly hasCapacity: boolean;
}

type MovePredicate = (shard: ShardRecord, from: NodeRecord, to: NodeRecord) => boolean;

const isInstance = ({ labels, state }: NodeRecord): boolean =>
  state === 'up' && instanceLabel in labels;

/**
 * Returns true if the cluster has instances, balancing is enabled, and no repair, drain or
 * migration is in progress.
 */
export function shouldBalanceInstances(topology: Topology): boolean {
  const nodes = listVotingNodes(topology);
  // Even a suspect node without replicas counts, because its whole host may be stopping.
  return (
    nodes.some(isInstance) &&
    nodes.every(({ state }) => state !== 'suspect') &&
    findBalancingObstacle(topology) === undefined
  );
}

/**
 * Lists the candidates for the next replica move within each host. The list must be recomputed
 * after any move has started.
 */
export function listInstanceMoves(
  topology: Topology,
  figures?: ClusterFigures,
): readonly InstanceMove[] {
  if (!shouldBalanceInstances(topology)) return [];
  const loads = computeNodeLoads(topology).filter(({ node }) => isInstance(node));
  const hosts = new Set(loads.map(({ node }) => getNodeHost(node)));
  const placement = Placement.fromTopology(topology, figures);
  // The data stays on its disk, so the low watermark does not apply.
  const mayMove: MovePredicate = (shard, from, to) =>
    getHoldLeftMs(
      topology,
      getLastManualChangeMs(shard, ['replicasMs', 'leaderMs']),
      figures?.wallMs ?? 0,
    ) === 0 && placement.isSafeMove(placement.describeReplica(shard, from.id), from.id, to.id);
  return [...hosts].flatMap((host) => {
    const own = loads.filter(({ node }) => getNodeHost(node) === host);
    return listMovesWithinHost(topology, own, mayMove);
  });
}

/** Lists the shards with a replica that moves between two nodes of one host. */
export function listShardsMovingWithinHost(topology: Topology): readonly ShardRecord[] {
  return topology.operations.flatMap(({ state, replacement }) => {
    if (state !== 'running' || replacement === undefined) return [];
    const [from, to] = [replacement.from, replacement.to].map(({ node }) =>
      findNode(topology, node),
    );
    if (from === undefined || to === undefined || getNodeHost(from) !== getNodeHost(to)) return [];
    return findShard(topology, replacement.shard) ?? [];
  });
}

function listMovesWithinHost(
  { operations, settings }: Topology,
  loads: readonly NodeLoad[],
  mayMove: MovePredicate,
): readonly InstanceMove[] {
  const [donor] = loads.toSorted((a, b) => replicasPerWeight(b, -0.5) - replicasPerWeight(a, -0.5));
  const [receiver] = loads.toSorted(
    (a, b) => replicasPerWeight(a, 0.5) - replicasPerWeight(b, 0.5),
  );
  if (donor === undefined || receiver === undefined) return [];
  if (replicasPerWeight(donor, -0.5) <= replicasPerWeight(receiver, 0.5)) return [];
  const running = operations.flatMap(({ state, replacement }) =>
    state === 'running' ? (replacement ?? []) : [],
  );
  const arriving = running.filter(({ to }) => loads.some(({ node }) => node.id === to.node));
  const hasCapacity = arriving.length < getSetting(settings, 'spreadMax');
  return donor.shards
    .filter((shard) => mayMove(shard, donor.node, receiver.node))
    .filter(({ id }) => !running.some(({ shard }) => shard === id))
    .slice(0, candidateShardsMax)
    .map(({ id }) => ({
      shard: id,
      from: donor.node.id,
      to: receiver.node.id,
      hasCapacity: hasCapacity,
    }));
}
