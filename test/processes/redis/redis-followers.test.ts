import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { sumMetric } from '../../../scripts/bench/node-metrics.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { RedisClient } from '../../support/redis-client.js';
import { followerOf, leaderOf } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const portOf = (address = ''): number => Number(address.split(':').at(-1));
const range = (length: number): number[] => Array.from({ length }, (_, n) => n);

describe('Redis clients of a follower', function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: LocalCluster | undefined;
  let follower: number;
  let redis: Redis;
  const closers: (() => void)[] = [];

  function started(): LocalCluster {
    if (cluster === undefined) throw new Error('the cluster has not started');
    return cluster;
  }

  function connect(address = started().node(follower).redisPlainAddress): Redis {
    const client = new Redis(portOf(address), '127.0.0.1', { retryStrategy: () => null });
    closers.push(() => {
      client.disconnect();
    });
    return client;
  }

  const untilBlocked = (count: number): Promise<unknown> =>
    started().waitFor(`${count} blocked clients`, 30_000, async () =>
      (await redis.info('clients')).includes(`blocked_clients:${count}\r`),
    );

  async function block(key: string, count: number): Promise<readonly RedisClient[]> {
    const port = portOf(started().node(follower).redisPlainAddress);
    const workers: RedisClient[] = [];
    while (workers.length < count) {
      const worker = new RedisClient(port);
      closers.push(() => {
        worker.close();
      });
      workers.push(worker);
      worker.socket.write(`BLPOP ${key} 0\r\n`);
    }
    await untilBlocked(count);
    return workers;
  }

  async function moveLeaderTo(node: number): Promise<void> {
    const quorate = new QuorateCommand(started().endpoints);
    await quorate.expect(`shard transfer-leader 1 --to ${node}`, 0, /./);
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 3,
      shards: 1,
      redis: true,
      directory,
      basePort: 0,
    });
  });
  beforeEach(async () => {
    follower = await followerOf(started());
    redis = connect();
  });
  afterEach(() => {
    for (const close of closers.splice(0)) close();
  });
  after(async () => {
    await cluster?.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('D66: consume no list element through a blocking pop after they have disconnected', async () => {
    const workers = await block('gone', 10);
    await redis.set('behind-the-waits', 1);
    for (const worker of workers) worker.close();
    // The node sees the disconnects before it sends these replies, and notifies the leader before
    // it forwards the push.
    await redis.ping();
    await redis.ping();
    await redis.rpush('gone', ...range(10));
    expect(await redis.llen('gone')).to.equal(10);
  });

  it('D66: lose no element when CLIENT UNBLOCK races with a push', async () => {
    const [worker, pusher] = [connect(), connect()];
    const id = await worker.client('ID');
    for (const round of range(15)) {
      const popped = worker.blpop('race', 0);
      await untilBlocked(1);
      const pushed = pusher.rpush('race', 'job');
      for (const _ of range(2 * round)) await redis.ping();
      const unblocked = await redis.client('UNBLOCK', id);
      await pushed;
      const outcome = [await popped, await redis.lpop('race')];
      expect(outcome).to.deep.equal(unblocked === 1 ? [null, 'job'] : [['race', 'job'], null]);
    }
  });

  it('D69: read the new value after receiving a message that was published after the write', async () => {
    const [listener, reader] = [connect(), connect()];
    await listener.subscribe('changed');
    for (const price of range(20)) {
      const read = new Promise((resolve) => {
        listener.once('message', () => {
          resolve(reader.get('price'));
        });
      });
      await redis.pipeline().set('price', price).publish('changed', 'price').exec();
      expect(await read).to.equal(String(price));
    }
  });

  it('D67: have EXEC aborted by a watched key that was created and deleted, but not by a leader change', async () => {
    const [other, unaffected] = [connect(), connect()];
    await redis.watch('{t}lock');
    await unaffected.watch('{t}never');
    await other.set('{t}lock', 1);
    await other.del('{t}lock');
    const leader = await leaderOf(started());
    await moveLeaderTo([1, 2, 3].find((node) => node !== leader && node !== follower) ?? 0);
    expect(await redis.multi().set('{t}stock', 1).exec()).to.equal(null);
    expect(await unaffected.multi().set('{t}stock', 2).exec()).to.deep.equal([[null, 'OK']]);
  });

  it('D68: get all keys from a SCAN that started on the leader, even though that node became a follower midway', async () => {
    const names = range(50).map((n) => `scanned${n}`);
    await Promise.all(names.map((name) => redis.set(name, 1)));
    const master = connect(started().node(await leaderOf(started())).redisAddress);
    const scan = (from: string): Promise<[string, string[]]> =>
      master.scan(from, 'MATCH', 'scanned*', 'COUNT', 5);
    const [first, found] = await scan('0');
    await moveLeaderTo(follower);
    for (let cursor = first; cursor !== '0';) {
      const [next, keys] = await scan(cursor);
      found.push(...keys);
      cursor = next;
    }
    expect(found).to.have.members(names);
  });

  it('D271: use a script that only their node has loaded, whose source travels once', async () => {
    const source = `return redis.call('incr', KEYS[1]) --${'x'.repeat(200_000)}`;
    const hash = String(await redis.script('LOAD', source));
    const countBytes = (): Promise<number> => sumMetric(started(), 'quorate_peer_sent_bytes_total');
    const replies = await redis.multi().incr('runs').evalsha(hash, 1, 'runs').exec();
    expect(replies?.map(([error, reply]) => error ?? reply)).to.deep.equal([1, 2]);
    const before = await countBytes();
    for (const n of range(10)) expect(await redis.evalsha(hash, 1, 'runs')).to.equal(n + 3);
    expect((await countBytes()) - before).to.be.below(5 * source.length);
  });

  // This test comes last, because it leaves a node down.
  it('D270: get OK for each SET with a TTL while the leader is killed, and see these keys in INFO', async () => {
    const [leader, clients] = [await leaderOf(started()), range(8).map(() => connect())];
    const progress = { sets: 0, isKilled: false };
    const writers = clients.map(async (client) => {
      await client.select(7);
      for (let left = 5; left > 0; left -= Number(progress.isKilled))
        expect(await client.set(`cached${progress.sets++}`, 'v', 'EX', 1000)).to.equal('OK');
    });
    const kill = async (): Promise<void> => {
      await started().waitFor('the first SETs', 30_000, () => Promise.resolve(progress.sets > 40));
      await started().kill(leader);
      progress.isKilled = true;
    };
    await Promise.all([...writers, kill()]);
    await clients[0]?.persist('cached0');
    const line = new RegExp(
      `db7:keys=${progress.sets},expires=${progress.sets - 1},avg_ttl=\\d{6,7}\r`,
    );
    await started().waitFor(line.source, 30_000, async () => line.test(await redis.info()));
  });
});
