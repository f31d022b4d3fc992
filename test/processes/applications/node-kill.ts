/** Kills one node behind a load balancer. */
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { RedisClient } from '../../support/redis-client.js';

const electionTimeoutMs = 60_000;
const publishIntervalMs = 200;

/** Kills a node, and waits until the others have replaced it as the leader of every Raft group. */
export async function killNode(cluster: LocalCluster, node: number): Promise<void> {
  await cluster.kill(node);
  await cluster.waitFor(`new leaders in the place of node ${node}`, electionTimeoutMs, async () => {
    const replicas = (await cluster.statuses()).flatMap(({ groups }) => groups);
    const leaders = await cluster.leaders();
    return replicas.length > 0 && replicas.every(({ groupId }) => leaders.has(groupId));
  });
}

/**
 * Kills a node that is relaying messages, and waits until the others have disconnected their subscribers,
 * which they do once, after 10 s. Otherwise the machine's speed would decide which messages a program misses.
 */
export async function killRelayingNode(cluster: LocalCluster, node: number): Promise<void> {
  const connect = (id: number): RedisClient =>
    new RedisClient(Number(String(cluster.node(id).redisPlainAddress).split(':').at(-1)));
  const subscribers = cluster.ids.filter((id) => id !== node).map(connect);
  const publisher = connect(node);
  for (const each of subscribers) await each.ask('SUBSCRIBE relayed');
  const publishing = setInterval(() => void publisher.ask('PUBLISH relayed x'), publishIntervalMs);
  try {
    for (const each of subscribers) await each.reply();
    await killNode(cluster, node);
    for (const each of subscribers) while (Array.isArray(await each.reply()));
  } finally {
    clearInterval(publishing);
    for (const each of [publisher, ...subscribers]) each.close();
  }
}
