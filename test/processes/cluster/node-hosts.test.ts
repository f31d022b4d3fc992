import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { Redis } from 'ioredis';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { startCluster, withCluster, type ClusterOptions } from '../support/fixture.js';
import { stopIdleHosts } from '../support/node-hosts.js';

async function withRedis(
  cluster: LocalCluster,
  use: (redis: Redis) => Promise<void>,
): Promise<void> {
  const redis = new Redis(`redis://${cluster.node(1).redisPlainAddress}`);
  try {
    await use(redis);
  } finally {
    redis.disconnect();
  }
}

/** Starts and stops a cluster of one node, and returns the id of that node's process. */
async function findProcess(options: ClusterOptions = {}): Promise<number | undefined> {
  let pid: number | undefined;
  await withCluster({ nodes: 1, ...options }, ({ cluster }) => {
    pid = cluster.pid(1);
    return Promise.resolve();
  });
  return pid;
}

describe('the reused processes of test nodes', function () {
  this.timeout(120_000);
  beforeEach(stopIdleHosts);

  it('give the next node none of the scripts, counters, options or log of the last', async () => {
    const script = 'return 7';
    let first = { pid: 0, sha: '' };
    const nodeEnvironment = (): Record<string, string> => ({ QUORATE_DASHBOARD: 'off' });
    await withCluster({ nodes: 1, redis: true, nodeEnvironment }, ({ cluster }) =>
      withRedis(cluster, async (redis) => {
        first = { pid: Number(cluster.pid(1)), sha: String(await redis.script('LOAD', script)) };
        expect(await redis.evalsha(first.sha, 0)).to.equal(7);
        await redis.get('missing');
        expect(await redis.info('stats')).to.include('keyspace_misses:1');
        expect((await fetch(`http://${cluster.node(1).httpAddress}/`)).status).to.equal(404);
      }),
    );
    await withCluster({ nodes: 1, redis: true }, ({ cluster }) =>
      withRedis(cluster, async (redis) => {
        expect(cluster.pid(1)).to.equal(first.pid);
        expect(await redis.script('EXISTS', first.sha)).to.deep.equal([0]);
        expect(await redis.info('stats')).to.include('keyspace_misses:0');
        expect((await fetch(`http://${cluster.node(1).httpAddress}/`)).status).to.equal(200);
        const log = readFileSync(cluster.node(1).logFile, 'utf8');
        expect(log.match(/running on RocksDB/g)).to.have.length(1);
      }),
    );
  });

  it('really end when a test kills or terminates the node', async () => {
    for (const stop of ['kill', 'terminate'] as const)
      await withCluster({ nodes: 1 }, async ({ cluster }) => {
        const pid = Number(cluster.pid(1));
        await cluster[stop](1);
        expect(() => process.kill(pid, 0)).to.throw(/ESRCH/);
        expect(cluster.logTail(1, 1).includes('"stopped"')).to.equal(stop === 'terminate');
      });
  });

  it('survive a cluster that is stopped twice at once', async () => {
    const { cluster, ...running } = await startCluster({ nodes: 1 });
    const host = cluster.pid(1);
    await Promise.all([running.stop(), cluster.stop()]);
    expect(await findProcess()).to.equal(host);
  });

  it('do not run a node whose options or environment concern the whole process', async () => {
    const host = await findProcess();
    for (const options of [
      { hasFreshProcesses: true },
      { flags: { 'memory-mib': '512' } },
      { nodeEnvironment: () => ({ TZ: 'Asia/Tokyo' }) },
    ])
      expect(await findProcess(options)).to.not.equal(host);
    expect(await findProcess()).to.equal(host);
  });
});
