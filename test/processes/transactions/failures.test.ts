/** Kills nodes in the middle of two-phase commit. */
import { join } from 'node:path';
import { expect } from 'chai';
import { ReadLevel, type ShardLocksMessage } from '../../../proto/messages.js';
import { QuorateClient } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { parsePort } from '../../../src/testing/ports.js';
import { parse, RedisClient } from '../../support/redis-client.js';
import {
  bytes,
  leaderOf,
  slowClockOptions,
  startCluster,
  text,
  withCluster,
  type RunningCluster,
} from '../support/fixture.js';
import { ended, migrate, ownerOf, prefixOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { readRestored } from '../support/restored-cluster.js';
import { chooseSize, isFullSize, itAtFullSize } from '../../support/cases.js';

/** The default size takes over 25 pieces, and stays far below the time limit of a job on busy cores. */
const keyCount = chooseSize({ small: 1500, full: 50_000 });
/** At the full size, the nodes' clocks are slowed, and a commit may take 225 s. */
const waitMsMax = chooseSize({ small: 60_000, full: 300_000 });
const fieldCount = 2 * keyCount;
/** The first key of a transaction makes shard 1 its coordinator. */
const first = `${prefixOf(0)}first`;
const hashSlot = 8000;
const hash = `${prefixOf(hashSlot)}hash`;
/**
 * Writes one version to all keys and fields. Each HSET costs a call to another shard, so it takes many
 * fields. The script has no spaces, at which `RedisClient` splits.
 */
const script = `
  for n = 1, ${keyCount} do redis.call('set', 'big:' .. n, ARGV[1]) end
  for from = 1, ${fieldCount}, 1000 do
    local words = {}
    for n = from, from + 999 do words[#words + 1] = n words[#words + 1] = ARGV[1] end
    redis.call('hset', KEYS[2], unpack(words))
  end
  return redis.call('incr', KEYS[1])`.replaceAll(' ', '\t');

function connect(cluster: LocalCluster, node: number): RedisClient {
  return new RedisClient(parsePort(cluster.node(node).redisPlainAddress ?? ''));
}

async function listLocks(
  cluster: LocalCluster,
  nodes = cluster.ids,
): Promise<readonly ShardLocksMessage[]> {
  const statuses = await Promise.all(nodes.map((node) => cluster.status(node)));
  return statuses.flatMap((status) => status?.groups.flatMap(({ locks }) => locks ?? []) ?? []);
}

async function readKeys(client: QuorateClient): Promise<Map<string, string | undefined>> {
  const values = new Map<string, string | undefined>();
  for await (const { kvs = [] } of client.range(
    { prefix: 'big:', shardSnapshots: true },
    { timeoutMs: waitMsMax },
  ))
    for (const { key, value } of kvs) values.set(text(key) ?? '', text(value));
  expect(values.size).to.equal(keyCount);
  return values;
}

/** Expects all keys and fields to have the version that the counter names, and returns it. */
async function readVersion(client: QuorateClient): Promise<number> {
  const version = text((await client.get({ key: bytes(first) })).kv?.value);
  const reply = text(await client.command(bytes(hash), ['HVALS', hash])) ?? '';
  const fields = parse(reply, 0)?.value as readonly string[];
  expect(fields).to.have.length(fieldCount);
  const versions = new Set([...(await readKeys(client)).values(), ...fields]);
  expect([...versions]).to.deep.equal([version]);
  return Number(version);
}

describe('a large commit during a migration, a backup, a range and a watch', function () {
  this.timeout(4 * waitMsMax);
  let running: RunningCluster;
  let folder: string;
  let quorate: QuorateCommand;
  let version = 1;
  /** The keys of each shard, without those of the migrating slot. */
  let keysByShard: readonly (readonly string[])[];

  async function commit(node: number): Promise<unknown> {
    const redis = connect(running.cluster, node);
    const reply = await redis.ask(`EVAL ${script} 2 ${first} ${hash} ${version}`);
    redis.close();
    return reply;
  }

  /** Ranges and watches see each shard at one moment, but not the whole cluster. */
  function expectWholeShards(values: ReadonlyMap<string, string | undefined>): void {
    for (const keys of keysByShard)
      expect(new Set(keys.map((key) => values.get(key)))).to.have.length(1);
  }

  async function watchCommit(watch: ReturnType<QuorateClient['watch']>): Promise<void> {
    const values = new Map<string, string | undefined>();
    for await (const event of watch) {
      if (event.kind !== 'put') throw new Error(`an event of kind ${event.kind}`);
      const key = text(event.kv.key) ?? '';
      expect(values.has(key), `a second event of ${key}`).to.equal(false);
      values.set(key, text(event.kv.value));
      if (event.resumeToken !== undefined) expectWholeShards(values);
      if (values.size === keyCount) break;
    }
    expect([...new Set(values.values())]).to.deep.equal([`${version}`]);
  }

  before(async () => {
    running = await startCluster({
      shards: 3,
      redis: true,
      flags: { 'redis-flush': 'true' },
      ...(isFullSize && slowClockOptions()),
    });
    folder = join(running.directory, 'backup');
    quorate = new QuorateCommand(running.cluster.endpoints);
    const keys = Array.from({ length: keyCount }, (_, n) => `big:${n + 1}`);
    keysByShard = (await running.client.topology()).slots.map((span) =>
      keys.filter((key) => {
        const slot = slotOf(bytes(key));
        return slot !== hashSlot && slot >= span.first && slot <= span.last;
      }),
    );
    expect(await commit(1)).to.equal(1);
    await quorate.expect(argv`backup create ${folder}`, 0, /is complete/);
  });
  after(() => running.stop());

  for (const [role, moment, sign] of [
    ['coordinator', 'the first lock', 'lockedSlots'],
    ['participant', 'the decision', 'decisions'],
  ] as const)
    (role === 'coordinator' ? it : itAtFullSize)(
      `is all or nothing if the leader of a ${role} is killed after ${moment}`,
      async () => {
        const { cluster, client, directory } = running;
        const source = await ownerOf(client, hashSlot);
        const victim = await leaderOf(cluster, role === 'coordinator' ? 1 : source);
        const watch = client.watch({ prefix: 'big:', strict: true });
        await watch.ready;
        version++;
        let isAnswered = false;
        const committing = commit((victim % 3) + 1).finally(() => (isAnswered = true));
        const readRanges = async (): Promise<void> => {
          do expectWholeShards(await readKeys(client));
          while (!isAnswered);
        };
        // On a busy machine the poll can miss its moment, and the kill then follows the commit.
        const reach = (field: typeof sign): Promise<void> =>
          cluster.waitFor(
            field,
            waitMsMax,
            async () => isAnswered || (await listLocks(cluster)).some((each) => each[field] > 0),
          );
        await reach('lockedSlots');
        const migration = await migrate(client, {
          source,
          target: source === 2 ? 3 : 2,
          first: hashSlot,
          last: hashSlot,
        });
        const killAndRestart = async (): Promise<void> => {
          await reach(sign);
          await cluster.kill(victim);
          await quorate.expect(argv`backup create ${folder} --since latest`, 0, /is complete/);
          expect(await committing).to.equal(version);
          cluster.startNode(victim);
        };
        await Promise.all([killAndRestart(), readRanges(), watchCommit(watch)]);
        expect((await ended(running, migration)).state).to.equal('done');
        await cluster.waitUntilReady(waitMsMax);
        await cluster.waitFor(
          'no lock is left',
          waitMsMax,
          async () => (await listLocks(cluster)).length === 0,
        );
        expect(await readVersion(client)).to.equal(version);
        expect(await readRestored(folder, join(directory, role), readVersion)).to.be.within(
          version - 1,
          version,
        );
        await quorate.expect('cluster check', 0, /ok/);
      },
    );

  it('D293: reaches subscribers and caches in full, and is awaited by DBSIZE and FLUSHALL', async () => {
    const { cluster } = running;
    const [redis, subscriber, cache] = [
      connect(cluster, 1),
      connect(cluster, 2),
      connect(cluster, 3),
    ];
    const receiveAllKeys = async (from: RedisClient): Promise<void> => {
      const keys = new Set<string>();
      while (keys.size < keyCount) {
        const message = JSON.stringify(await from.reply());
        expect(message).to.include('big:');
        for (const [key] of message.matchAll(/big:\d+/g)) keys.add(key);
      }
    };
    const askDuringCommit = async (line: string): Promise<unknown> => {
      await cluster.waitFor(
        'no lock is left',
        waitMsMax,
        async () => (await listLocks(cluster)).length === 0,
      );
      version++;
      let isAnswered = false;
      const committing = commit(2).finally(() => (isAnswered = true));
      await cluster.waitFor(
        'a lock',
        waitMsMax,
        async () => isAnswered || (await listLocks(cluster)).length > 0,
      );
      const reply = await redis.ask(line);
      expect(await committing).to.equal(version);
      return reply;
    };
    try {
      await redis.ask('CONFIG SET notify-keyspace-events K$');
      await subscriber.ask('PSUBSCRIBE __keyspace@0__:big:*');
      await cache.askAll(['HELLO 3', 'CLIENT TRACKING ON BCAST PREFIX big:']);
      const [size] = await Promise.all([
        askDuringCommit('DBSIZE'),
        receiveAllKeys(subscriber),
        receiveAllKeys(cache),
      ]);
      expect(size).to.equal(keyCount + 2);
      expect(await askDuringCommit('FLUSHALL')).to.equal('OK');
      expect(await redis.ask('DBSIZE')).to.equal(0);
    } finally {
      for (const each of [redis, subscriber, cache]) each.close();
    }
  });
});

describe('a coordinator that stops after the prepare', function () {
  this.timeout(120_000);

  itAtFullSize(
    'D290: leaves the other keys of a locked slot readable, and its leases renewable',
    () =>
      withCluster({ shards: 3, replicas: 1, redis: true }, async ({ cluster }) => {
        const [victim, node] = [await leaderOf(cluster, 1), await leaderOf(cluster, 2)];
        const entry = await leaderOf(cluster, 3);
        const [tag, elsewhere] = [prefixOf(hashSlot), prefixOf(16_000)];
        const client = new QuorateClient({
          endpoints: [cluster.node(entry).clientAddress],
          timeoutMs: 20_000,
        });
        const [writer, redis] = [connect(cluster, victim), connect(cluster, entry)];
        const stop = new AbortController();
        try {
          await redis.askAll([`SET ${tag}free v`, `HSET ${hash} f v`, `SET ${elsewhere} w`]);
          const { lease } = await client.grant({ key: bytes(`${tag}lease`), ttlMs: 100_000 });
          void (async () => {
            while (!stop.signal.aborted) await writer.ask(`MSET ${first} 1 ${tag}locked 1`);
          })();
          await cluster.waitFor('a lock stays', 60_000, async () => {
            cluster.pause(victim);
            const [locks] = await listLocks(cluster, [node]);
            if (locks === undefined) cluster.resume(victim);
            return (locks?.oldestLockMs ?? 0) > 2000;
          });
          for (const level of [ReadLevel.LINEARIZABLE, ReadLevel.LEASE, ReadLevel.STALE])
            expect(
              text((await client.get({ key: bytes(`${tag}free`), level })).kv?.value),
            ).to.equal('v');
          for (const [line, reply] of [
            [`GET ${tag}free`, 'v'],
            [`HGET ${hash} f`, 'v'],
            [`MGET ${tag}free ${tag}absent`, ['v', null]],
            [`MGET ${tag}free ${elsewhere}`, ['v', 'w']],
            [`EXISTS ${hash} ${elsewhere}`, 2],
            [`WATCH ${tag}free ${tag}absent`, 'OK'],
          ] as const)
            expect(await redis.ask(line), line).to.deep.equal(reply);
          const { results = [] } = await client.renew({ leases: lease ? [lease] : [] });
          expect(results[0]?.ttlMs).to.equal(100_000);
          expect(await listLocks(cluster, [node])).to.have.length(1);
        } finally {
          stop.abort();
          cluster.resume(victim);
          for (const each of [client, writer, redis]) each.close();
        }
      }),
  );
});
