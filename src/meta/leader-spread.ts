/**
 * Chooses a leader for each shard, so that each node leads its share by weight.
 *
 * It is not enough to choose, shard by shard, the replica whose node leads least: nodes then end two to
 * five shards apart, as the last shards may have no replica on the nodes that need leaders. So leaders
 * move along chains a -> b -> c, where b takes a shard from a and gives one to c, as long as that makes
 * the shares more even. Pure: the order of the input decides ties.
 */
import type { NodeId } from '../../raft/index.js';

interface LeaderLoad {
  readonly id: NodeId;
  readonly weight: number;
  leaderCount: number;
}

/** A chain of changes: each shard gets its leader on the node `to`, which leads the next one until then. */
type TransferChain = readonly { readonly shard: number; readonly to: LeaderLoad }[];

/**
 * Returns the same lists of replicas, each with its new leader first. In `shards` the first replica is
 * the leader so far. This ends, because each chain lowers the sum of leads squared by weight.
 */
export function balanceLeaders(
  shards: readonly (readonly NodeId[])[],
  weights: ReadonlyMap<NodeId, number>,
): readonly (readonly NodeId[])[] {
  const nodes = new Map([...weights].map(([id, weight]) => [id, { id, weight, leaderCount: 0 }]));
  const leaders = shards.map(([first]) => (first === undefined ? undefined : nodes.get(first)));
  for (const leader of leaders) if (leader !== undefined) leader.leaderCount++;
  for (
    let chain = findTransferChain(shards, leaders, nodes);
    chain.length > 0;
    chain = findTransferChain(shards, leaders, nodes)
  ) {
    for (const { shard, to } of chain) {
      const before = leaders[shard];
      if (before !== undefined) before.leaderCount--;
      to.leaderCount++;
      leaders[shard] = to;
    }
  }
  return shards.map((replicas, at) => {
    const leader = leaders[at]?.id;
    return leader === undefined ? replicas : [leader, ...replicas.filter((id) => id !== leader)];
  });
}

/** Finds a chain that starts at the node with the most leaders for its weight; empty: none helps. */
function findTransferChain(
  shards: readonly (readonly NodeId[])[],
  leaders: readonly (LeaderLoad | undefined)[],
  nodes: ReadonlyMap<NodeId, LeaderLoad>,
): TransferChain {
  const steps = buildTransferGraph(shards, leaders, nodes);
  const sources = [...nodes.values()].toSorted(
    (a, b) => leadersPerWeight(b, -0.5) - leadersPerWeight(a, -0.5),
  );
  for (const source of sources) {
    const chain = findChainFrom(source, steps);
    if (chain.length > 0) return chain;
  }
  return [];
}

/** For each leader: the nodes that could lead one of its shards instead, each with such a shard. */
function buildTransferGraph(
  shards: readonly (readonly NodeId[])[],
  leaders: readonly (LeaderLoad | undefined)[],
  nodes: ReadonlyMap<NodeId, LeaderLoad>,
): ReadonlyMap<LeaderLoad, ReadonlyMap<LeaderLoad, number>> {
  const steps = new Map<LeaderLoad, Map<LeaderLoad, number>>();
  shards.forEach((replicas, shard) => {
    const leader = leaders[shard];
    if (leader === undefined) return;
    const others = steps.get(leader) ?? new Map<LeaderLoad, number>();
    steps.set(leader, others);
    for (const id of replicas) {
      const other = nodes.get(id);
      if (other !== undefined && other !== leader && !others.has(other)) others.set(other, shard);
    }
  });
  return steps;
}

/** Finds, breadth first, a shortest chain to the reachable node with the fewest leaders for its weight. */
function findChainFrom(
  source: LeaderLoad,
  steps: ReadonlyMap<LeaderLoad, ReadonlyMap<LeaderLoad, number>>,
): TransferChain {
  const chains = new Map<LeaderLoad, TransferChain>([[source, []]]);
  let target = source;
  for (const [from, chain] of chains) {
    for (const [to, shard] of steps.get(from) ?? []) {
      if (chains.has(to)) continue;
      chains.set(to, [...chain, { shard, to }]);
      if (target === source || leadersPerWeight(to, 0.5) < leadersPerWeight(target, 0.5))
        target = to;
    }
  }
  const improvesBalance =
    target !== source && leadersPerWeight(target, 0.5) < leadersPerWeight(source, -0.5);
  return improvesBalance ? (chains.get(target) ?? []) : [];
}

function leadersPerWeight({ leaderCount, weight }: LeaderLoad, step: number): number {
  return (leaderCount + step) / weight;
}
