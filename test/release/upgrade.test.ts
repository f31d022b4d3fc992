import { randomUUID } from 'node:crypto';
import { dirname, join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { expect } from 'chai';
import { buildCommit, type CommitBuild } from '../../scripts/build-commit.js';
import { defaultServerEntryPoint, type LocalCluster } from '../../src/testing/local-cluster.js';
import * as client from '../../src/client/index.js';
import { rpc } from '../../src/wire/rpc.js';
import {
  bytes,
  startCluster,
  text,
  withCluster,
  type RunningCluster,
} from '../processes/support/fixture.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { SeedNodes } from '../processes/support/seed-nodes.js';
import { DashboardClient } from '../support/dashboard-client.js';
import { RedisClient } from '../support/redis-client.js';
import { finish } from '../shard/support/parts.js';
import { Replica, type MakeMachine } from '../shard/support/replica.js';
import { Counting } from './counting.js';
import { releasedVersions, testedVersions } from './released-versions.js';
import { TransactionCounters } from './transaction-counters.js';

/** Sends Redis commands of each kind through every node, whichever version leads the key's shard. */
async function expectRedisServes({ nodes }: LocalCluster): Promise<void> {
  const ports = nodes.map(({ redisPlainAddress }) => Number(redisPlainAddress?.split(':').at(-1)));
  // A node of 0.2.0 starts its Lua thread for its first script, which can take seconds. It does not
  // retry a command after 1.5 s, so a leadership transfer during that start would fail the command.
  for (const port of ports) {
    const redis = new RedisClient(port);
    const reply = await redis.ask('EVAL return(1) 0');
    redis.close();
    expect(reply).to.equal(1);
  }
  // These four keys are in four shards.
  const keys = ['a', 'b', 'c', 'd'];
  for (const port of ports) {
    await Promise.all(keys.map((key) => expectRedisServesKey(port, key)));
    const redis = new RedisClient(port);
    const listed = await redis.ask('KEYS ?');
    redis.close();
    expect(listed).to.have.members(keys);
  }
}

async function expectRedisServesKey(port: number, key: string): Promise<void> {
  const [redis, worker] = [new RedisClient(port), new RedisClient(port)];
  try {
    const blocked = worker.ask(`BLPOP {${key}}queue 20`);
    const replies = await redis.askAll([
      `DEL ${key}`,
      `WATCH ${key}`,
      'MULTI',
      `HSET ${key} f 1`,
      `EXPIRE ${key} 600`,
      'EXEC',
      `EVAL return(redis.call('hget',KEYS[1],'f')) 1 ${key}`,
      `RPUSH {${key}}queue job`,
    ]);
    expect(replies.slice(-3)).to.deep.equal([[1, 1], '1', 1]);
    expect(await blocked).to.deep.equal([`{${key}}queue`, 'job']);
    expect(await redis.ask(`TTL ${key}`)).to.be.within(540, 600);
    expect(await redis.askAll([`SET ${key} cached EX 300`, `GET ${key}`])).to.deep.equal([
      'OK',
      'cached',
    ]);
    expect(await redis.ask(`TTL ${key}`)).to.be.within(240, 300);
    const sha = String(await redis.ask('SCRIPT LOAD return(KEYS[1])'));
    expect(await redis.ask(`EVALSHA ${sha} 1 ${key}`)).to.equal(key);
  } finally {
    redis.close();
    worker.close();
  }
}

async function expectRedisNamesUpgrade(cluster: LocalCluster): Promise<void> {
  const redis = new RedisClient(Number(cluster.node(1).redisPlainAddress?.split(':').at(-1)));
  const replies = await redis.askAll([
    'CONFIG SET notify-keyspace-events KA',
    'CLIENT TRACKING ON',
  ]);
  redis.close();
  for (const reply of replies) expect(reply).to.match(/^-ERR .*quorate cluster upgrade/);
}

/** Adds 1 to keys of four shards through each node, and returns the new values or the errors. */
async function addAcrossShards({ endpoints }: LocalCluster): Promise<readonly string[]> {
  const admin = new client.QuorateClient({ endpoints, timeoutMs: 20_000 });
  const then = ['a', 'b', 'c', 'd'].map((tag) => ({
    increment: { key: bytes(`{${tag}}sum`), delta: 1 },
  }));
  const outcomes: string[] = [];
  for (const endpoint of endpoints)
    outcomes.push(
      await admin
        .at(endpoint, rpc.txn, { then }, {})
        .then(
          ({ results = [] }) => results.map(({ increment }) => increment?.value).join(),
          String,
        ),
    );
  admin.close();
  return outcomes;
}

async function expectTransactionsServe(cluster: LocalCluster): Promise<void> {
  const { kv } = await cluster.admin.get({ key: bytes('{a}sum') });
  const sums = cluster.ids.map((added) => Number(text(kv?.value) ?? 0) + added);
  expect(await addAcrossShards(cluster)).to.deep.equal(
    sums.map((sum) => Array(4).fill(sum).join()),
  );
}

/** Adds 3,000 members to a set in each of four shards. Returns the reply to EXEC, and the sizes after it. */
async function sendLargeCommit(cluster: LocalCluster): Promise<readonly [string, string]> {
  const redis = new RedisClient(Number(cluster.node(1).redisPlainAddress?.split(':').at(-1)));
  const keys = ['a', 'b', 'c', 'd'].map((tag) => `{${tag}}large`);
  const members = Array.from({ length: 3000 }, (_, n) => `m${n}`).join(' ');
  const replies = await redis.askAll([
    'MULTI',
    ...keys.map((key) => `SADD ${key} ${members}`),
    'EXEC',
  ]);
  const sizes = await redis.askAll(keys.map((key) => `SCARD ${key}`));
  redis.close();
  return [String(replies.at(-1)), String(sizes)];
}

/** Checks that a lock of the release's client stays held during `run`, and that its watch continues. */
async function whileCoordinating(
  library: typeof client,
  { endpoints }: LocalCluster,
  run: () => Promise<void>,
): Promise<void> {
  const options = { endpoints, timeoutMs: 20_000 };
  const [released, today] = [library.connect(options), client.connect(options)];
  try {
    const lock = await released.lock('upgrade', { ttlMs: 600_000 });
    const watch = released.watch({ key: 'watched' });
    await watch.ready;
    const waiting = today.lock('upgrade', { ttlMs: 600_000 });
    // If `run` fails, closing the client rejects the wait, which must not hide that failure.
    void Promise.allSettled([waiting]);
    expect((await today.leader('upgrade'))?.fence).to.equal(lock.fence);
    await run();
    expect(await today.tryLock('upgrade')).to.equal(undefined);
    expect((await lock.txn().put('watched', 'done').commit()).succeeded).to.equal(true);
    let seen: string | undefined;
    for await (const event of watch) {
      if (event.kind !== 'put') continue;
      seen = event.value;
      break;
    }
    expect(seen).to.equal('done');
    await lock.release();
    await (await waiting).release();
    const next = await today.tryLock('upgrade');
    expect(next?.fence).to.be.above(lock.fence);
    await next?.release();
  } finally {
    released.close();
    today.close();
  }
}

/** Lets the release's client, today's client and plain lock RPCs increment a counter that only their lock protects. */
async function expectLockClientsExcludeEachOther(
  library: typeof client,
  { endpoints, admin }: LocalCluster,
): Promise<void> {
  const options = { endpoints, timeoutMs: 20_000 };
  const [released, today] = [library.connect(options), client.connect(options)];
  const [namespace, name, ttlMs] = ['app/', 'mixed', 600_000];
  type HeldLock = Pick<client.Lock, 'fence' | 'release'>;
  const lockWithRpc = async (endpoint: string): Promise<HeldLock> => {
    const request = { namespace, name, ttlMs, id: randomUUID() };
    const { fence } = await admin.at(endpoint, rpc.lock, request, { timeoutMs: 45_000 });
    return { fence, release: async () => void (await admin.at(endpoint, rpc.unlock, request, {})) };
  };
  const fences: number[] = [];
  const incrementFiveTimes = async (acquire: () => Promise<HeldLock>): Promise<void> => {
    for (let n = 0; n < 5; n++) {
      const lock = await acquire();
      fences.push(lock.fence);
      for (const store of [released, today])
        expect((await store.namespace(namespace).leader(name))?.fence).to.equal(lock.fence);
      await today.put('mixed', String(Number((await today.get('mixed')) ?? 0) + 1));
      await lock.release();
    }
  };
  try {
    await Promise.all([
      ...[released, released, today].map((store) =>
        incrementFiveTimes(() => store.namespace(namespace).lock(name, { ttlMs })),
      ),
      ...endpoints.map((endpoint) => incrementFiveTimes(() => lockWithRpc(endpoint))),
    ]);
    expect(await today.get('mixed')).to.equal('30');
    expect(fences).to.deep.equal(fences.toSorted((a, b) => a - b));
  } finally {
    released.close();
    today.close();
  }
}

for (const version of testedVersions)
  describe(`a rolling upgrade from ${version}`, function () {
    this.timeout(180_000);
    const { commit, level } = releasedVersions[version];
    let released: CommitBuild;
    let releasedClient: typeof client;

    before(async function () {
      // The first run installs the release's packages and compiles it.
      this.timeout(900_000);
      const found = buildCommit(commit);
      if (typeof found === 'string') {
        console.log(`      skipped: ${found}`);
        this.skip();
      }
      released = found;
      releasedClient = (await import(pathToFileURL(found.client).href)) as typeof client;
    });

    // Each test starts on nodes that have just been upgraded. The rollbacks leave the release running,
    // so they share a cluster with the last test, which raises the cluster level.
    describe('while old and new clients increment counters', () => {
      let running: RunningCluster;
      let cluster: LocalCluster;
      let clients: Readonly<Record<string, client.QuorateClient>>;
      let counting: Counting;

      before(async () => {
        running = await startCluster({ shards: 4, program: released.server, redis: true });
        ({ cluster } = running);
        const options = { endpoints: cluster.endpoints, timeoutMs: 20_000 };
        clients = {
          today: new client.QuorateClient(options),
          released: new releasedClient.QuorateClient(options),
        };
        counting = new Counting(clients);
        await counting.goesOn(cluster);
      });

      after(async () => {
        await counting.stop();
        for (const each of Object.values(clients)) each.close();
        await running.stop();
        expect(counting.failures).to.deep.equal([]);
      });

      /** Runs one step of an upgrade, and checks that no request failed and that the replicas agree. */
      const runStep = async (step: () => Promise<void>): Promise<void> => {
        await (level < 5 ? step() : whileCoordinating(releasedClient, cluster, step));
        await new QuorateCommand(cluster.endpoints).expect('cluster check', 0, /ok/);
        expect(counting.failures).to.deep.equal([]);
      };

      const restartAll = async (program: string, stop: 'terminate' | 'kill'): Promise<void> => {
        cluster.program = program;
        for (const { node } of cluster.nodes) {
          await cluster[stop](node);
          cluster.startNode(node);
          await cluster.waitUntilReady(30_000);
          await counting.goesOn(cluster);
          if (version !== '0.1.0') await expectRedisServes(cluster);
          if (level >= 5) await expectTransactionsServe(cluster);
          else
            for (const outcome of await addAcrossShards(cluster))
              expect(outcome).to.match(
                /KV_INVALID.*more than one slot|KV_UNIMPLEMENTED.*cluster upgrade/,
              );
        }
      };

      beforeEach('upgrades node by node', () =>
        runStep(() => restartAll(defaultServerEntryPoint, 'terminate')),
      );

      it('can be rolled back node by node without data loss', () =>
        runStep(() => restartAll(released.server, 'terminate')));

      it('can be rolled back after kill -9, which leaves zero padding at the end of the Raft log', () =>
        runStep(() => restartAll(released.server, 'kill')));

      it('fails no request of old or new clients, and neither loses nor duplicates a write', () =>
        runStep(async () => {
          if (level === 4) await expectRedisNamesUpgrade(cluster);
          await new QuorateCommand(cluster.endpoints).expect('cluster upgrade', 0, /ok/);
          await counting.goesOn(cluster);
          await expectRedisServes(cluster);
          await expectTransactionsServe(cluster);
          if (level >= 5) await expectLockClientsExcludeEachOther(releasedClient, cluster);
          for (const { redisAddress } of cluster.nodes) {
            const redis = new RedisClient(Number(redisAddress?.split(':').at(-1)));
            expect(await redis.ask('PING')).to.equal('PONG');
            redis.close();
          }
        }));
    });

    if (level === 5)
      it('counts each transaction once meanwhile, and allows large commits at the new level', () =>
        withCluster({ shards: 4, program: released.server, redis: true }, async ({ cluster }) => {
          const options = { endpoints: cluster.endpoints, timeoutMs: 20_000 };
          const clients = {
            today: new client.QuorateClient(options),
            released: new releasedClient.QuorateClient(options),
          };
          const quorate = new QuorateCommand(cluster.endpoints);
          const counters = new TransactionCounters(cluster, clients);
          try {
            await counters.waitForProgress();
            cluster.program = defaultServerEntryPoint;
            for (const node of cluster.ids) {
              await counters.avoid(node, async () => {
                await cluster.terminate(node);
                cluster.startNode(node);
                await cluster.waitUntilReady(30_000);
              });
              await counters.waitForProgress();
            }
            const [refusal, sizes] = await sendLargeCommit(cluster);
            expect(refusal).to.match(/^-.*quorate cluster upgrade/);
            expect(sizes).to.equal('0,0,0,0');
            await quorate.expect('cluster upgrade', 0, /ok/);
            await counters.waitForProgress();
            expect(await sendLargeCommit(cluster)).to.eql(Array(2).fill('3000,3000,3000,3000'));
            await counters.waitForProgress();
          } finally {
            await counters.stop();
            for (const each of Object.values(clients)) each.close();
          }
          expect(counters.failures).to.deep.equal([]);
          await quorate.expect('cluster check', 0, /ok/);
        }));

    it('serves the dashboard from the first upgraded node', () =>
      withCluster({ shards: 3, program: released.server }, async ({ cluster, client: kv }) => {
        const key = Buffer.from('a');
        await kv.put({ key, value: key });
        cluster.program = defaultServerEntryPoint;
        await cluster.terminate(3);
        cluster.startNode(3, { dashboard: 'full' });
        await cluster.waitUntilReady(30_000);
        const page = new DashboardClient(cluster.node(3).httpAddress);
        expect((await page.overview()).nodes.map(({ error }) => error).join('')).to.equal('');
        const { missing } = await page.call('GET api/charts');
        expect(missing.map(({ node, reason }) => `${node} ${reason}`).join()).to.match(
          level < 5 ? /^1 runs an older.*,2 runs an older/ : /^$/,
        );
        expect((await page.call('POST api/key', { key: key.toString('base64') })).type).to.equal(
          'string',
        );
        if (level < 5)
          expect(await page.call('POST api/key-changes', { prefix: '' })).to.deep.equal({
            kind: 'unsupported',
          });
        await cluster.waitFor('an action', 30_000, async () => {
          const confirmation = await page.prepare({ kind: 'createShard', replicas: 1 });
          return (await page.outcome('POST api/confirm', confirmation)) === 'ok';
        });
        expect((await page.overview()).groups).to.have.length(5);
      }));

    it('admits a node with --seeds, which the release can then run', () =>
      withCluster({ nodes: 1, program: released.server }, async ({ cluster, client: admin }) => {
        const nodes = new SeedNodes('local');
        try {
          await nodes.choosePorts(1);
          nodes.start(0, ['--seeds', cluster.endpoints.join(), '--bootstrap']);
          await nodes.ready(0);
          expect((await admin.status(nodes.address(0))).nodeId).to.equal(2);
          await nodes.kill(0);
          nodes.start(0, ['--join', cluster.endpoints.join()], [released.server]);
          await nodes.ready(0);
        } finally {
          await nodes.close();
        }
      }));

    if (level < 5)
      it('D16: cannot be rolled back on a shard that has taken part in a transaction, whose locks the release would ignore', async () => {
        const file = `shard/${version === '0.1.0' ? '' : 'apply/'}shard-machine.js`;
        const { ShardMachine } = (await import(
          pathToFileURL(join(dirname(released.server), file)).href
        )) as {
          ShardMachine: new (...place: Parameters<MakeMachine>) => { load(): Promise<void> };
        };
        const replica = Replica.fresh();
        await replica.apply([finish(1, 'aborted')]);
        const loading = new ShardMachine(replica.engine, replica.prefix).load();
        expect(await loading.catch(String)).to.equal('RangeError: shard summary of version 4');
      });
  });
