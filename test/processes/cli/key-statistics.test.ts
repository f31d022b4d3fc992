/** Runs `quorate kv hot` and `quorate kv big` against three nodes. The tests build on each other. */
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { execFile } from 'node:child_process';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { ReadLevel } from '../../../proto/messages.js';
import { parsePort } from '../../../src/testing/ports.js';
import { rpc } from '../../../src/wire/rpc.js';
import { withLoad } from '../support/background-load.js';
import { bytes, followerOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { quorate as program, QuorateCommand } from '../support/quorate-command.js';

interface Listing {
  readonly keys: readonly Readonly<Record<string, unknown>>[];
  readonly warnings: readonly string[];
}

const binaryKey = Buffer.of(0xff, 0, 10);
const quotedKey = "it's $hot";
const pollIntervalMs = 500;

describe('the CLI commands kv hot and kv big', function () {
  this.timeout(180_000);
  let running: RunningCluster;
  let quorate: QuorateCommand;
  let follower: number;
  let redis: Redis;
  let database3: Redis;

  /** Runs `kv hot` until its output has the expected form, which takes up to two windows. */
  async function waitForHotKeys(flags: readonly string[], expected: RegExp): Promise<string> {
    const endMs = performance.now() + 90_000;
    for (;;) {
      const { out, err } = await quorate.run(['kv', 'hot', ...flags]);
      if (expected.test(out)) return out;
      expect(performance.now(), out + err).to.be.below(endMs);
      await sleep(pollIntervalMs);
    }
  }

  before(async () => {
    running = await startCluster({ redis: true });
    const { cluster } = running;
    quorate = new QuorateCommand(cluster.endpoints);
    follower = await followerOf(cluster);
    redis = new Redis(parsePort(cluster.node(follower).redisPlainAddress ?? ''), '127.0.0.1');
    database3 = redis.duplicate({ db: 3 });
  });
  after(async () => {
    redis?.disconnect();
    database3?.disconnect();
    await running?.stop();
  });

  it('report an empty cluster, and reject bad input', async () => {
    await quorate.expect('kv hot', 0, /^no key stands out/);
    await quorate.expect('kv big', 0, /^no keys found/);
    await quorate.expect('kv big --limit 101', 2, /--limit must be an integer from 1 to 100/);
    await quorate.expect('slot pin a! --base64 --shard 1', 2, /must be padded base64/);
  });

  it('list first the key with 5 % of the requests of gRPC, Redis, a follower and a read replica', async () => {
    const { client, cluster } = running;
    const { clientAddress, httpAddress } = cluster.node(follower);
    const reader = await cluster.addReader();
    let next = 0;
    const drawKeys = (hot: string): string[] =>
      Array.from({ length: 200 }, (_, n) => (n % 20 === 0 ? hot : `key:${next++ % 100_000}`));
    const readLocally = (address: string, hot: string): Promise<unknown> => {
      const operations = drawKeys(hot).map((key) => ({
        get: { key: bytes(key), level: ReadLevel.STALE },
      }));
      return client.at(address, rpc.batch, { operations }, {});
    };
    const step = (): Promise<unknown> =>
      Promise.all([
        ...drawKeys('hot:grpc').map((key) => client.get({ key: bytes(key) })),
        ...drawKeys('hot:redis').map((key) => redis.set(key, 'x')),
        readLocally(clientAddress, 'hot:follower'),
        readLocally(reader.clientAddress, 'hot:reader'),
      ]);
    await withLoad({ perSecond: 5 }, step, async () => {
      const out = await waitForHotKeys(['--limit', '4', '-o', 'json'], /("hot:.*){4}/);
      const { keys } = JSON.parse(out) as Listing;
      const find = (name: string): unknown => keys.find(({ key }) => key === name);
      expect(find('hot:grpc')).to.include({ writesPerSecond: 0, shard: 1, advice: null });
      expect(find('hot:follower')).to.include({ writesPerSecond: 0 });
      expect(find('hot:reader')).to.include({ writesPerSecond: 0 });
      expect(find('hot:redis')).to.include({ readsPerSecond: 0 });
      const metrics = await (await fetch(`http://${httpAddress}/metrics`)).text();
      expect(metrics)
        .to.match(/^quorate_hot_key_share_ratio 0\.\d/m)
        .and.not.contain('hot:');
    });
  });

  it('print commands that pin dominant keys when a shell runs them', async () => {
    const { client, cluster } = running;
    await client.changeCluster({ kind: 'createShard', replication: 3 });
    const step = (): Promise<unknown> =>
      Promise.all([
        redis.mget(Array.from({ length: 1000 }, (_, n) => (n % 2 === 0 ? binaryKey : quotedKey))),
        database3.mget(Array.from({ length: 500 }, () => 'jobs')),
      ]);
    let out = '';
    await withLoad({ perSecond: 5 }, step, async () => {
      out = await waitForHotKeys(['-e', cluster.endpoints.join()], /(quorate slot pin.*){3}/s);
    });
    const env = { ...process.env, NODE: process.execPath, PROGRAM: program };
    for (const [line] of out.matchAll(/quorate slot pin.*/g)) {
      const script = `quorate() { "$NODE" "$PROGRAM" "$@" --wait; }\n${line}`;
      await promisify(execFile)('sh', ['-c', script], { env });
    }
    const { pins } = await client.topology();
    expect(pins.map(({ key }) => Buffer.from(key))).to.have.deep.members([
      binaryKey,
      bytes(quotedKey),
      bytes('{redis.db3}'),
    ]);
  });

  it('list the largest keys of hash slots, pins and numbered databases', async () => {
    await redis.set(binaryKey, Buffer.alloc(2e6, 1));
    await database3.rpush('jobs', ...Array.from({ length: 3000 }, (_, n) => `job ${n}`));
    await redis.hset('k'.repeat(4000), 'field', 'x'.repeat(5000));
    const { keys } = (await quorate.json('kv big --limit 3')) as Listing;
    expect(keys[0]).to.include({ key_base64: '/wAK', type: 'string', bytes: 2e6, shard: 2 });
    expect(keys[1]).to.include({ key: '{redis.db3}jobs', database: 3, elements: 3000 });
    expect(keys[2]).to.include({ key: 'k'.repeat(4000), type: 'hash', shard: 1 });
    await quorate.expect('kv big --prefix kk', 0, /shard *\n k{80}\.\.\. +hash +1 +4\.9 KiB.*\n$/);
  });

  it('still answer while a node is down', async () => {
    const victim = follower === 3 ? 2 : 3;
    await running.cluster.kill(victim);
    await quorate.expect('kv big --timeout 40s', 0, /base64:\/wAK +string/);
    await quorate.expect('kv hot', 3, new RegExp(`requests to node ${victim} are not counted`));
  });
});
