import { once } from 'node:events';
import { expect } from 'chai';
import { Cluster, Redis } from 'ioredis';
import { ReadLevel } from '../../../proto/messages.js';
import { createClusterAccess } from '../../../src/cli/backup/cluster-calls.js';
import { connect, SessionToken } from '../../../src/client/index.js';
import type { LocalNode } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import { startCluster, text, type RunningCluster } from '../support/fixture.js';

const toAddress = (text = ''): { host: string; port: number } => {
  const [host = '', port] = text.split(':');
  return { host, port: Number(port) };
};
const keys = Array.from({ length: 20 }, (_, n) => `key/${10 + n}`);

/** Sums the samples of a node's metrics whose names and labels start with `series`. */
async function readMetric({ httpAddress }: LocalNode, series: string): Promise<number> {
  const lines = (await (await fetch(`http://${httpAddress}/metrics`)).text()).split('\n');
  return lines
    .filter((line) => line.startsWith(`quorate_${series}`))
    .reduce((sum, line) => sum + Number(line.split(' ').at(-1)), 0);
}

describe('the clients of a read replica', function () {
  this.timeout(120_000);
  let running: RunningCluster;
  let reader: LocalNode;
  let voters: readonly LocalNode[];
  const closers: (() => void)[] = [];

  function keep<T extends Redis | Cluster>(client: T): T {
    closers.push(() => client.disconnect());
    return client;
  }

  const openRedis = (address: string | undefined): Redis => keep(new Redis(toAddress(address)));

  function openStore(options: Parameters<typeof connect>[0]): ReturnType<typeof connect> {
    const kv = connect({
      endpoints: voters.map(({ clientAddress }) => clientAddress),
      timeoutMs: 30_000,
      ...options,
    });
    closers.push(() => kv.close());
    return kv;
  }

  /**
   * Waits until the reader serves `work`, which raises `series` by at least `count`, without forwarding
   * anything. The reader rightly forwards while it lags, and a new client does not know it at once.
   */
  function waitUntilLocal(series: string, count: number, work: () => Promise<void>): Promise<void> {
    const readCounts = (): Promise<[number, number]> =>
      Promise.all([readMetric(reader, series), readMetric(reader, 'forwarded_requests_total')]);
    return running.cluster.waitFor(`${count} local ${series}`, 30_000, async () => {
      const [served, forwarded] = await readCounts();
      await work();
      const [servedNow, forwardedNow] = await readCounts();
      return servedNow >= served + count && forwardedNow === forwarded;
    });
  }

  before(async () => {
    running = await startCluster({ shards: 2, redis: true, flags: { 'redis-flush': 'true' } });
    voters = [...running.cluster.nodes];
    reader = await running.cluster.addReader({ zone: 'far' });
    await running.cluster.waitFor('the reader is ready', 60_000, () =>
      fetch(`http://${reader.httpAddress}/readyz`).then(
        ({ ok }) => ok,
        () => false,
      ),
    );
    await openRedis(reader.redisPlainAddress).mset(keys.flatMap((key) => [key, key]));
  });
  afterEach(() => {
    for (const close of closers.splice(0)) close();
  });
  after(() => running.stop());

  it('write through it, and read at all four levels from its own replicas', async () => {
    const { client } = running;
    const [key, value] = [Buffer.from('level'), Buffer.from('written')];
    await client.at(reader.clientAddress, rpc.put, { key, value }, {});
    await waitUntilLocal('client_requests_total', 4, async () => {
      for (const level of [
        ReadLevel.LINEARIZABLE,
        ReadLevel.LEASE,
        ReadLevel.STALE,
        ReadLevel.AT_LEAST,
      ]) {
        const { kv } = await client.at(reader.clientAddress, rpc.get, { key, level }, {});
        expect(text(kv?.value)).to.equal('written');
      }
    });
  });

  it('send it the session reads, ranges and watches of its zone', async () => {
    const kv = openStore({ zone: 'far', batching: false, sessionToken: new SessionToken() });
    let count = 0;
    await waitUntilLocal('client_requests_total', 5, async () => {
      for (let n = 0; n < 5; n++) {
        await kv.put('session', String(++count));
        expect(await kv.get('session')).to.equal(String(count));
      }
    });
    await waitUntilLocal('client_requests_total{method="Range"', 1, async () => {
      const found: unknown[] = [];
      for await (const { key } of kv.list({ prefix: 'key/', sorted: true })) found.push(key);
      expect(found).to.eql(keys);
    });
    await waitUntilLocal('watch_events_total', 1, async () => {
      const value = String(++count);
      for await (const event of kv.watch({ prefix: 'watched', current: true })) {
        if (event.kind === 'synced') await kv.put('watched', value);
        if (event.kind === 'put' && event.value === value) break;
      }
    });
  });

  for (const port of ['redisPlainAddress', 'redisAddress'] as const)
    it(`read from its ${port} without a ReadIndex round for each command`, async () => {
      const writer = openRedis(reader.redisPlainAddress);
      await writer.multi().hset('hash', 'field', port).expire('hash', 1000).exec();
      expect(await writer.hget('hash', 'field')).to.equal(port);
      const redis = openRedis(reader[port]);
      await redis.call('CLIENT', 'STALENESS', 60_000);
      // Background ReadIndex rounds also raise the metric, but 21 linearizable reads would add one each.
      await running.cluster.waitFor('reads without rounds', 30_000, async () => {
        const before = await readMetric(reader, 'shard_reads_total');
        let found: unknown[] = [];
        await waitUntilLocal('redis_commands_total', 21, async () => {
          found = [await redis.hget('hash', 'field')];
          for (const key of keys) found.push(await redis.get(key));
        });
        const rounds = (await readMetric(reader, 'shard_reads_total')) - before;
        return rounds < 10 && found.join() === [port, ...keys].join();
      });
      expect(await redis.ttl('hash')).to.be.within(1, 1000);
    });

  it('D677: find it as a replica in Redis Cluster', async () => {
    const { port } = toAddress(reader.redisAddress);
    const [own, voter] = [openRedis(reader.redisAddress), openRedis(voters[0]?.redisAddress)];
    for (const redis of [own, voter]) {
      await running.cluster.waitFor('four known nodes', 30_000, async () =>
        (await redis.cluster('INFO')).includes('known_nodes:4'),
      );
      for (const [, , ...nodes] of await redis.cluster('SLOTS'))
        expect(nodes.map((node) => node[1] === port)).to.eql([false, true]);
      expect(await redis.cluster('NODES')).to.match(
        new RegExp(`:${port}@0 (myself,)?slave [0-9a-f]{40} 0 0 \\d connected\n`),
      );
      const roles = String(await redis.call('CLUSTER', 'SHARDS')).matchAll(
        new RegExp(`port,${port},.*?role,(\\w+)`, 'g'),
      );
      expect([...new Set(Array.from(roles, (match) => match[1]))]).to.eql(['replica']);
    }
    expect(await own.info('replication')).to.match(/role:slave.*master_link_status:up/s);
    expect(await voter.info('replication'))
      .to.contain('connected_slaves:1')
      .and.contain(`port=${port},`);
    expect(await own.set('a', 1).catch(String)).to.contain('MOVED');
    const redis = keep(new Cluster([toAddress(reader.redisAddress)], { scaleReads: 'slave' }));
    await waitUntilLocal('redis_commands_total{command="get"', 1, async () => {
      const count = await redis.incr('counter');
      expect(await redis.get('counter')).to.equal(String(count));
    });
  });

  it('D677: find it as a replica through the sentinel of any node', async () => {
    for (const { redisPlainAddress } of [reader, ...voters]) {
      const options = { name: 'mymaster', sentinels: [toAddress(redisPlainAddress)] };
      const master = keep(new Redis(options));
      const replica = keep(new Redis({ ...options, role: 'slave' }));
      const count = await master.incr('counter');
      expect(await replica.get('counter')).to.equal(String(count));
      expect([(await master.role())[0], (await replica.role())[0]]).to.eql(['master', 'slave']);
      expect(await replica.call('HELLO')).to.include('replica');
    }
  });

  it('receive the messages and run the scripts of other nodes', async () => {
    const [redis, voter] = [
      openRedis(reader.redisPlainAddress),
      openRedis(voters[0]?.redisPlainAddress),
    ];
    const hash = String(await voter.script('LOAD', "return redis.call('get', KEYS[1])"));
    expect(await redis.call('EVALSHA_RO', hash, 1, 'key/10')).to.equal('key/10');
    await redis.subscribe('news');
    const [message] = await Promise.all([once(redis, 'message'), voter.publish('news', 'hello')]);
    expect(message).to.eql(['news', 'hello']);
  });

  it('D678: are served by the voters while it is paused', async () => {
    const kv = openStore({ zone: 'far' });
    const read = async (): Promise<void> => {
      await kv.get('key/10', { level: 'stale' });
    };
    await waitUntilLocal('client_requests_total', 1, read);
    running.cluster.pause(reader.node);
    closers.push(() => running.cluster.resume(reader.node));
    const [value, first] = await Promise.all([
      kv.get('key/10', { level: 'stale', maxStalenessMs: 1 }),
      kv.list({ prefix: 'key/', sorted: true, limit: 1, timeoutMs: 16_000 }).next(),
    ]);
    expect([value, first.value?.key]).to.eql(['key/10', 'key/10']);
    const redis = openRedis(voters[0]?.redisPlainAddress);
    expect(await redis.config('SET', 'notify-keyspace-events', 'KA')).to.equal('OK');
    expect(await redis.flushall()).to.equal('OK');
    expect(await redis.dbsize()).to.equal(0);

    const asked: string[] = [];
    const status = kv.client.status.bind(kv.client);
    kv.client.status = (endpoint) => {
      asked.push(endpoint);
      return status(endpoint);
    };
    await running.cluster.waitFor('a backup finds the leaders', 30_000, () =>
      createClusterAccess(kv.client)
        .findLeaders()
        .then(
          ({ leaders }) => leaders.size === 2,
          () => false,
        ),
    );
    expect(asked).not.to.include(reader.clientAddress);
  });
});
