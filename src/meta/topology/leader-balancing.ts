/**
 * Balances shard leaders across nodes in proportion to node weight, using augmenting paths.
 *
 * A greedy choice, shard by shard, leaves nodes two to five leaders apart, because the last shards
 * may have no replica on the nodes that need leaders. Instead, leadership moves along chains: in a
 * -> b -> c, node b takes over one shard from a and passes another to c. Chains are applied as long
 * as one improves the balance. The functions are pure, and input order breaks ties.
 */
import type { NodeId } from '../../../raft/index.js';

interface LeaderLoad {
  readonly id: NodeId;
  readonly weight: number;
  leaderCount: number;
}

/**
 * A sequence of leadership transfers. In each step, node `to` becomes the leader of `shard`. In the
 * next step, that node passes another of its shards on.
 */
type TransferChain = readonly { readonly shard: number; readonly to: LeaderLoad }[];

/**
 * Returns each shard's node list, reordered so that its new leader comes first. In the input, the
 * first node is the current leader. The loop terminates because every chain lowers the sum of
 * `leaderCount² / weight`.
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

/**
 * Finds a chain of transfers that improves the balance, starting with the most loaded nodes.
 * Returns an empty chain if there is none.
 */
function findTransferChain(
  shards: readonly (readonly NodeId[])[],
  leaders: readonly (LeaderLoad | undefined)[],
  nodes: ReadonlyMap<NodeId, LeaderLoad>,
): TransferChain {
  const steps = buildTransferGraph(shards, leaders, nodes);
  const sources = [...nodes.values()].toSorted(
    (a, b) => leadersPerWeight(b, -0.5) - leadersPerWeight(a, -0.5),
  );
  // The nodes that a failed search from a busier node has visited are skipped, because a search
  // from them cannot find a chain either.
  const reached = new Set<LeaderLoad>();
  for (const source of sources) {
    if (reached.has(source)) continue;
    const chain = findChainFrom(source, steps, reached);
    if (chain.length > 0) return chain;
  }
  return [];
}

/**
 * Builds the graph of possible leadership transfers. An edge from node a to node b names a shard
 * that a leads and b could lead.
 */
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

/**
 * Searches breadth first from `source` for the shortest chain to the reachable node with the fewest
 * leaders per weight. Adds the nodes that it visits to `reached`.
 */
function findChainFrom(
  source: LeaderLoad,
  steps: ReadonlyMap<LeaderLoad, ReadonlyMap<LeaderLoad, number>>,
  reached: Set<LeaderLoad>,
): TransferChain {
  const chains = new Map<LeaderLoad, TransferChain>([[source, []]]);
  let target = source;
  for (const [from, chain] of chains) {
    for (const [to, shard] of steps.get(from) ?? []) {
      if (chains.has(to)) continue;
      reached.add(to);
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
