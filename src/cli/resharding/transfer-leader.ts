/** Implements `quorate shard transfer-leader`. */
import type { QuorateClient } from '../../client/index.js';
import { defaultPriority } from '../../config/labels.js';
import type { ClusterOverview } from '../../overview/overview.js';
import { fetchClusterOverview, fetchTopology, requireShard } from '../cluster/cluster-overview.js';

/**
 * Makes a node the leader of a shard and its preferred leader, and returns the new leader's node.
 *
 * The preference is recorded first, because a leader hands back to the preferred node by itself. So
 * the target is chosen here and not by the old leader, which also makes a retry harmless.
 */
export async function transferLeadership(
  client: QuorateClient,
  shard: number,
  to: number | undefined,
): Promise<number> {
  const { nodes, replicas } = requireShard({ topology: await fetchTopology(client) }, shard);
  const node = to ?? chooseSuccessor(await fetchClusterOverview(client), shard);
  if (node === undefined)
    throw new Error(
      nodes.length === 1
        ? `shard ${shard} has only one replica, so its leader cannot change: add a replica first`
        : `no other replica of shard ${shard} can take over now: see quorate shard show ${shard}`,
    );
  await client.changeCluster({ kind: 'setLeader', shard, node });
  const toReplica = replicas[nodes.indexOf(node)] ?? 0;
  return (await client.transferLeader({ groupId: shard, toReplica })).leaderNode;
}

/** Chooses among the voting followers that can lead, by priority and then by how much they have applied. */
function chooseSuccessor({ nodes, groups }: ClusterOverview, shard: number): number | undefined {
  const group = groups.find(({ id }) => id === shard);
  if (group === undefined) return undefined;
  // During an election, the preferred leader is the one to be replaced.
  const leader = group.leader?.node ?? group.nodes[0];
  const getApplied = (node: number): number => group.replicas.get(node)?.appliedIndex ?? 0;
  const getPriority = (id: number): number =>
    nodes.find(({ node }) => node.nodeId === id)?.node.priority ?? defaultPriority;
  return nodes
    .flatMap(({ node, reply }) => (reply?.diskFull === false ? [node.nodeId] : []))
    .filter((id) => id !== leader && group.nodes.includes(id) && group.availableNodes.includes(id))
    .sort((a, b) => getPriority(b) - getPriority(a) || getApplied(b) - getApplied(a))[0];
}
