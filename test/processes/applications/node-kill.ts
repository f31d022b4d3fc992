/** Kills one node behind a load balancer. */
import type { LocalCluster } from '../../../src/testing/local-cluster.js';

const electionTimeoutMs = 60_000;

/** Kills a node, and waits until the others have replaced it as the leader of every Raft group. */
export async function killNode(cluster: LocalCluster, node: number): Promise<void> {
  await cluster.kill(node);
  await cluster.waitFor(`new leaders in the place of node ${node}`, electionTimeoutMs, async () => {
    const replicas = (await cluster.statuses()).flatMap(({ groups }) => groups);
    const leaders = await cluster.leaders();
    return replicas.length > 0 && replicas.every(({ groupId }) => leaders.has(groupId));
  });
}
