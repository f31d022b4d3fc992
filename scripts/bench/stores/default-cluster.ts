/**
 * Starts three Quorate nodes with the default options. Their clients use a node that leads no shard.
 * With one shard, the settings are the defaults too, so the autopilot is on.
 */
import { slotOf } from '../../../src/client/index.js';
import { LocalCluster, type LocalClusterOptions } from '../../../src/testing/local-cluster.js';
import { parsePort } from '../../../src/testing/ports.js';
import { buildRedisKey, loadRedisKeys } from '../load/redis-keys.js';
import type { ComparedStore } from './compared-store.js';
import { connectGrpcStore, startProbedCluster } from './quorate-cluster.js';
import { describeRespServer, type QuorateRespServer } from './redis-server.js';

const followerId = 3;
const timeoutMs = 45_000;

export interface DefaultCluster extends ComparedStore, QuorateRespServer {
  /** Returns the current number of shards, and how many of them the follower leads. */
  countShards(): Promise<{ readonly total: number; readonly led: number }>;
}

/** Does what `cluster init --shards` does, and then moves all leaders off the follower. */
async function createCluster(cluster: LocalCluster, shards: number | 'auto'): Promise<void> {
  const { admin, ids } = cluster;
  for (const id of ids) cluster.startNode(id);
  await cluster.waitFor('all nodes answer', timeoutMs, async () => {
    return (await cluster.statuses()).length === ids.length;
  });
  const count = shards === 'auto' ? { shards: 0, autoShardsMin: 1 } : { shards };
  const topology = await admin.initCluster({ ...count, replicas: ids.length }, { timeoutMs });
  await cluster.waitUntilReady(timeoutMs);
  // After ten minutes, the balancer would give the follower some of several shards to lead.
  if (topology.shards.length > 1)
    await admin.changeCluster({ kind: 'setSetting', name: 'spreadMax', value: 0 });
  const leaders = topology.shards.map(({ shardId }, n) => ({ shard: shardId, node: 1 + (n % 2) }));
  await admin.changeCluster({ kind: 'setLeaders', leaders });
  await cluster.waitFor('every shard has its preferred leader', timeoutMs, async () => {
    const actual = await cluster.leaders();
    return leaders.every(({ shard, node }) => actual.get(shard) === node);
  });
}

const findPlainPort = (cluster: LocalCluster, node: number): number =>
  parsePort(cluster.node(node).redisPlainAddress ?? '');

/** Sends the keys of each shard to its leader, so that no MSET needs a two-phase commit. */
async function loadKeys(cluster: LocalCluster, count: number): Promise<void> {
  const { shards, slots } = await cluster.admin.topology();
  const owners = Array.from({ length: count }, (_, n) => {
    const slot = slotOf(buildRedisKey(n));
    return slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId;
  });
  await Promise.all(
    shards.map(({ shardId, nodes: [leader = 1] }) =>
      loadRedisKeys(findPlainPort(cluster, leader), count, (n) => owners[n] === shardId),
    ),
  );
}

export async function startDefaultCluster(
  directory: string,
  shards: number | 'auto',
  options: Pick<LocalClusterOptions, 'program' | 'network'> = {},
): Promise<DefaultCluster> {
  const probed = await startProbedCluster(directory, { ...options, redis: true }, async (all) => {
    const prepared = await LocalCluster.prepare(all);
    try {
      await createCluster(prepared, shards);
    } catch (error) {
      await prepared.stop();
      throw error;
    }
    return prepared;
  });
  const { cluster } = probed;
  const follower = { address: cluster.node(followerId).clientAddress, forwardsKey: () => true };
  return {
    ...(await describeRespServer(probed)),
    ...(await connectGrpcStore(probed)),
    port: findPlainPort(cluster, followerId),
    findFollower: () => Promise.resolve(follower),
    loadKeys: (count) => loadKeys(cluster, count),
    countShards: async () => {
      const [topology, leaders] = await Promise.all([cluster.admin.topology(), cluster.leaders()]);
      const led = topology.shards.filter(({ shardId }) => leaders.get(shardId) === followerId);
      return { total: topology.shards.length, led: led.length };
    },
  };
}
