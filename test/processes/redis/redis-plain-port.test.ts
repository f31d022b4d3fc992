import { expect } from 'chai';
import { Redis } from 'ioredis';
import { parsePort } from '../../../src/testing/ports.js';
import { slotOf } from '../../../src/slots/slot.js';
import { RedisClient } from '../../support/redis-client.js';
import {
  bytes,
  followerOf,
  leaderOf,
  startCluster,
  type RunningCluster,
} from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const range = (length: number): number[] => Array.from({ length }, (_, n) => n);

describe('database 0 of the plain port, on three nodes with four shards', function () {
  this.timeout(120_000);
  const closers: (() => void)[] = [];
  let fixture: RunningCluster;
  let follower: number;

  const findPort = (node: number): number =>
    parsePort(fixture.cluster.node(node).redisPlainAddress ?? '');
  function connect(node = follower, protocol: 2 | 3 = 2): Redis {
    const redis = new Redis({ host: '127.0.0.1', port: findPort(node), protocol });
    // A failed command also rejects its promise, so this event can be ignored.
    redis.on('error', () => undefined);
    closers.push(redis.disconnect.bind(redis));
    return redis;
  }
  function connectRaw(port = findPort(follower)): RedisClient {
    const client = new RedisClient(port);
    closers.push(client.close.bind(client));
    return client;
  }
  /** Returns four keys, one in each quarter of the slots, and so in each shard. */
  function createKeys(name: string): [string, string, string, string] {
    const find = (quarter: number): string =>
      range(100)
        .map((n) => `${name}${n}`)
        .find((key) => slotOf(bytes(key)) >> 12 === quarter) ?? '';
    return [find(0), find(1), find(2), find(3)];
  }
  async function waitForBlocked(count: number): Promise<void> {
    const redis = connect();
    await fixture.cluster.waitFor(`${count} blocked clients`, 20_000, async () =>
      (await redis.info('clients')).includes(`blocked_clients:${count}\r`),
    );
  }

  before(async () => {
    fixture = await startCluster({ redis: true, shards: 4 });
    follower = await followerOf(fixture.cluster);
  });
  afterEach(async () => {
    for (const close of closers.splice(0)) close();
    await waitForBlocked(0);
  });
  after(async () => {
    for (const close of closers.splice(0)) close();
    await fixture.stop();
  });

  it('makes MSET, MSETNX, MGET, EXISTS and DEL atomic, while the cluster port replies CROSSSLOT', async () => {
    const keys = createKeys('atomic');
    const [writer, reader] = [connect(), connect(1, 3)];
    const fill = (n: number): (string | number)[] => keys.flatMap((key) => [key, n]);
    const progress = { isDone: false };
    const write = async (): Promise<void> => {
      for (const n of range(15)) {
        expect(await writer.msetnx(fill(n))).to.equal(1);
        await writer.mset(fill(-n));
        expect(await writer.del(keys)).to.equal(4);
      }
    };
    const read = async (): Promise<void> => {
      while (!progress.isDone) {
        expect(new Set(await reader.mget(keys)).size).to.equal(1);
        expect(await reader.exists(keys)).to.be.oneOf([0, 4]);
      }
    };
    await Promise.all([write().finally(() => (progress.isDone = true)), read()]);
    await writer.set(keys[3], 'old');
    expect([await writer.msetnx(fill(1)), await writer.exists(keys)]).to.deep.equal([0, 1]);
    const clusterClient = connectRaw(parsePort(fixture.cluster.node(1).redisAddress ?? ''));
    expect(await clusterClient.ask(`MGET ${keys.join(' ')}`)).to.match(/^-CROSSSLOT/);
  });

  it('keeps the total of transfers with WATCH, MULTI and EXEC', async () => {
    const keys = createKeys('account');
    await connect().mset(keys.flatMap((key) => [key, 100]));
    const transfer = async (n: number): Promise<void> => {
      const redis = connect(1 + (n % 3), n % 2 === 0 ? 2 : 3);
      const [from = '', to = ''] = [keys[n], keys[(n + 1) % 4]];
      for (let done = 0; done < 5;) {
        await redis.watch(from, to);
        const [a, b] = (await redis.mget(from, to)).map(Number);
        const transaction = redis.multi().set(from, (a ?? 0) - n);
        if ((await transaction.set(to, (b ?? 0) + n).exec()) !== null) done++;
      }
    };
    await Promise.all(range(4).map(transfer));
    expect(await connect().mget(keys)).to.deep.equal(['115', '95', '95', '95']);
  });

  it('D67: fails EXEC if a watched absent key of any shard has existed meanwhile', async () => {
    const keys = createKeys('watched');
    const [client, other] = [connectRaw(), connectRaw()];
    for (const command of ['SET result 1', 'GET result'])
      for (const key of [...keys, `{${keys[2]}}neighbour`]) {
        await client.ask(`WATCH ${keys.join(' ')}`);
        await other.ask(`SET ${key} 1`);
        await other.ask(`DEL ${key}`);
        const [, , reply] = await client.askAll(['MULTI', command, 'EXEC']);
        expect(reply === null, `${command} after ${key}`).to.equal(keys.includes(key));
      }
  });

  it('D178: applies a pipeline in order, as a pipeline of reads sees', async () => {
    const [first, , , last] = createKeys('ordered');
    const [writer, reader] = [connect(), connect(1)];
    const pipeline = writer.pipeline();
    for (const n of range(1000)) pipeline.set(first, n).set(last, n);
    const progress = { isDone: false };
    const written = pipeline.exec().finally(() => (progress.isDone = true));
    while (!progress.isDone) {
      const [later, earlier] = await Promise.all([reader.get(last), reader.get(first)]);
      expect(Number(earlier)).to.be.at.least(Number(later));
    }
    expect(new Set((await written)?.map(String))).to.deep.equal(new Set([',OK']));
  });

  it('serves every blocking command over several shards', async () => {
    const [client, other] = [connectRaw(), connectRaw(findPort(1))];
    const cases = [
      ['BLPOP A B 0', 'RPUSH B x y', 'B,x'],
      ['BRPOP A B 0', 'RPUSH B x y', 'B,y'],
      ['BLMOVE A B LEFT LEFT 0', 'RPUSH A x', 'x'],
      ['BRPOPLPUSH B A 0', 'RPUSH B x', 'x'],
      ['BLMPOP 0 2 A B LEFT COUNT 2', 'RPUSH B x y z', 'B,x,y'],
      ['BZPOPMIN A B 0', 'ZADD B 1 x', 'B,x,1'],
      ['BZMPOP 0 2 A B MAX', 'ZADD A 1 x 2 y', 'A,y,2'],
      ['XREAD BLOCK 0 STREAMS A B $ $', 'XADD B 9999999999999 f v', 'B,9999999999999-0,f,v'],
      ['XREADGROUP GROUP g c BLOCK 0 STREAMS A B > >', 'XADD B 1 f v', 'B,1-0,f,v'],
    ] as const;
    for (const [n, [command, wake, expected]] of cases.entries()) {
      const [a, , b] = createKeys(`blocked${n}:`);
      const fill = (text: string): string => text.replace(/\bA\b/, a).replace(/\bB\b/, b);
      if (command.startsWith('XREADGROUP'))
        await other.askAll([a, b].map((key) => `XGROUP CREATE ${key} g $ MKSTREAM`));
      const reply = client.ask(fill(command));
      await waitForBlocked(1);
      // This round follows the command's first one, because both have the same coordinator.
      await other.ask(`MSET {${a}}x 1 {${b}}x 1`);
      await other.ask(fill(wake));
      expect(String(await reply), command).to.equal(fill(expected));
    }
    expect(await client.ask(`BLPOP ${createKeys('none').join(' ')} 0.05`)).to.equal(null);
  });

  it('D66: pops nothing for a client that has disconnected', async () => {
    const [a, b] = createKeys('left');
    const client = connectRaw();
    void client.ask(`BLPOP ${a} ${b} 0`);
    await waitForBlocked(1);
    client.close();
    await waitForBlocked(0);
    await connect().rpush(b, 'x');
    expect(await connect().blpop(a, b, 20)).to.deep.equal([b, 'x']);
  });

  it('D66: gives each element to one of 50 workers while the leaders change', async () => {
    const keys = createKeys('queue');
    const taken: number[] = [];
    const failures: string[] = [];
    const work = async (redis: Redis): Promise<void> => {
      for (;;) taken.push(Number((await redis.brpop(keys, 0))?.[1]));
    };
    for (const redis of range(50).map(() => connect()))
      work(redis).catch((error: unknown) => failures.push(String(error)));
    await waitForBlocked(50);
    const { cluster, client } = fixture;
    const producer = connect(1);
    for (const n of range(200)) {
      await producer.lpush(keys[n % 4] ?? '', n);
      if (n % 50 !== 25) continue;
      const groupId = 1 + Math.floor(n / 50);
      const next = 1 + ((await leaderOf(cluster, groupId)) % 3);
      const replica = (await cluster.status(next))?.groups.find((g) => g.groupId === groupId);
      await client.transferLeader({ groupId, toReplica: replica?.replicaId ?? 0 });
    }
    await cluster.waitFor('all elements', 30_000, () =>
      Promise.resolve(taken.length >= 200 || failures.length > 0),
    );
    expect([failures, taken.toSorted((a, b) => a - b)]).to.deep.equal([[], range(200)]);
  });

  it('is reported by cluster check if --redis-plain-order differs, which leaves MULTI atomic', async () => {
    const { cluster } = fixture;
    await cluster.terminate(3);
    cluster.startNode(3, { 'redis-plain-order': 'slot' });
    await cluster.waitUntilReady(30_000);
    const check = ['cluster', 'check', '-e', cluster.endpoints.join(',')];
    expect((await new QuorateCommand().run(check)).out).to.contain(
      '--redis-plain-order is connection on node 1, connection on node 2, slot on node 3',
    );
    const [a, b] = createKeys('slot');
    const replies = await connect(3).multi().incr(a).incr(b).exec();
    expect(replies?.map(([, reply]) => reply)).to.deep.equal([1, 1]);
  });
});
