/** Transactions stay atomic under backups, migrations, pins, splits, merges and watches. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { ReadLevel, type KeyValueMessage } from '../../../proto/messages.js';
import { QuorateClient } from '../../../src/client/index.js';
import { parsePort } from '../../../src/testing/ports.js';
import { slotOf } from '../../../src/slots/slot.js';
import { itAtFullSize } from '../../support/cases.js';
import { RedisClient } from '../../support/redis-client.js';
import { withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { readRestored } from '../support/restored-cluster.js';

/** So few accounts keep their slots locked most of the time. Their balances add up to 0. */
const accounts = Array.from({ length: 12 }, (_, n) => `account-${n}`);

const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);
const toNumber = (kv: KeyValueMessage | null | undefined): number => Number(text(kv?.value) ?? 0);

async function readBalances(client: QuorateClient): Promise<readonly number[]> {
  const then = accounts.map((key) => ({ get: { key: bytes(key) } }));
  const { results = [] } = await client.txn({ then });
  return results.map(({ get }) => toNumber(get?.kv));
}

/** Transfers money and audits the total while `work` runs. No transfer may fail or count twice. */
async function whileTransferring(
  { cluster, client }: RunningCluster,
  work: () => Promise<void>,
): Promise<void> {
  const opening = accounts.map((key, n) => ({ key: bytes(key), delta: n % 2 === 0 ? 1e9 : -1e9 }));
  await client.txn({ then: opening.map((increment) => ({ increment })) });
  const expected = [...(await readBalances(client))];
  const transfer = async ({ worker, turn }: StepPosition): Promise<void> => {
    const n = worker + 1 + 7 * turn;
    const moves = [
      { index: n % accounts.length, delta: -n },
      { index: (n + 2 + worker) % accounts.length, delta: n },
    ];
    await client.txn({
      then: moves.map(({ index, delta }) => ({
        increment: { key: bytes(accounts[index] ?? ''), delta },
      })),
    });
    for (const { index, delta } of moves) expected[index] = (expected[index] ?? 0) + delta;
    if (n % 5 === 0) expect(sum(await readBalances(client))).to.equal(0);
  };
  // The load has no pauses, because each operation must meet slots that are locked.
  await withLoad({ perSecond: Infinity, workers: 4 }, transfer, work);
  expect(await readBalances(client)).to.deep.equal(expected);
  cluster.assertRunning();
}

describe('cluster operations under transactions', function () {
  this.timeout(120_000);
  let running: RunningCluster;
  let quorate: QuorateCommand;

  before(async () => {
    running = await startCluster({ shards: 3, redis: true, flags: { 'redis-flush': 'true' } });
    quorate = new QuorateCommand(running.cluster.endpoints);
  });
  after(() => running.stop());

  it('T2: DBSIZE, KEYS and FLUSHALL include a transaction that was just acknowledged', async () => {
    const redis = new RedisClient(parsePort(running.cluster.node(2).redisPlainAddress ?? ''));
    const mset = `MSET ${accounts.map((key) => `${key} 1`).join(' ')}`;
    try {
      const counted = await redis.askAll([mset, 'DBSIZE', 'FLUSHALL']);
      expect(counted).to.deep.equal(['OK', accounts.length, 'OK']);
      const [, keys] = await redis.askAll([mset, 'KEYS *']);
      expect(keys).to.have.members(accounts);
      const flushed = await redis.askAll([mset, 'FLUSHALL', 'DBSIZE']);
      expect(flushed).to.deep.equal(['OK', 'OK', 0]);
    } finally {
      redis.close();
    }
  });

  it('T9: a full and an incremental backup keep the total of bank transfers when restored', async () => {
    const folder = join(running.directory, 'backup');
    for (const since of [[], ['--since', 'latest']]) {
      await whileTransferring(running, async () => {
        await quorate.expect(
          argv`backup create ${folder} ${since}`.filter(Boolean),
          0,
          /is complete/,
        );
      });
      const balances = await readRestored(
        folder,
        join(running.directory, `new${since.length}`),
        readBalances,
      );
      expect(balances).to.not.include(0);
      expect(sum(balances)).to.equal(0);
    }
  });

  it('T2: gets of every level, scans and ranges end on busy slots, through every node', () =>
    whileTransferring(running, async () => {
      for (const endpoint of running.cluster.endpoints) {
        const client = new QuorateClient({ endpoints: [endpoint], timeoutMs: 20_000 });
        try {
          for (const level of [ReadLevel.LINEARIZABLE, ReadLevel.LEASE, ReadLevel.STALE])
            await Promise.all(accounts.map((key) => client.get({ key: bytes(key), level })));
          for (const pages of [client.scan({ prefix: 'acc' }), client.range({ prefix: 'acc' })]) {
            const keys: unknown[] = [];
            for await (const { kvs = [] } of pages) keys.push(...kvs.map(({ key }) => text(key)));
            expect(keys).to.have.members(accounts);
          }
        } finally {
          client.close();
        }
      }
    }));

  it('T2: after any watch event of a transaction, gets and ranges see all of it', async () => {
    const { client } = running;
    const keys = ['a', 'b', 'c', 'd', 'e', 'f'].map((name) => bytes(`watched-${name}`));
    expect(
      new Set(await Promise.all(keys.map((key) => ownerOf(client, slotOf(key))))),
    ).to.have.length.above(1);
    const watch = client.watch({ prefix: 'watched-' });
    await watch.ready;
    const versions = 20;
    const write = async (): Promise<void> => {
      for (let version = 1; version <= versions; version++)
        await client.txn({
          then: keys.map((key) => ({ put: { key, value: bytes(`${version}`) } })),
        });
    };
    const expectAtLeast = async (version: number): Promise<void> => {
      const gets = Promise.all(keys.map(async (key) => (await client.get({ key })).kv));
      const listed: KeyValueMessage[] = [];
      for await (const { kvs = [] } of client.range({ prefix: 'watched-' })) listed.push(...kvs);
      expect(listed).to.have.length(keys.length);
      expect(Math.min(...[...listed, ...(await gets)].map(toNumber))).to.be.at.least(version);
    };
    const checks = [write()];
    let events = 0;
    for await (const event of watch) {
      if (event.kind !== 'put') throw new Error(`an event of kind ${event.kind}`);
      if (toNumber(event.kv) >= checks.length) checks.push(expectAtLeast(toNumber(event.kv)));
      if (++events === versions * keys.length) break;
    }
    await Promise.all(checks);
  });

  itAtFullSize('T2: a busy key is pinned, moved to another shard and unpinned', () =>
    whileTransferring(running, async () => {
      const { client, cluster } = running;
      const pin = { key: Buffer.from('account-1').toString('base64'), isPrefix: false };
      const shard = ((await ownerOf(client, slotOf(bytes('account-1')))) % 3) + 1;
      await client.changeCluster({ kind: 'pinKeys', ...pin, shard });
      await cluster.waitFor('the pin has moved', 60_000, async () => {
        const [found] = (await client.topology()).pins;
        return found?.state === 'pinned' && found.shardId === shard;
      });
      await client.changeCluster({ kind: 'unpinKeys', ...pin });
      await cluster.waitFor(
        'the pin is gone',
        60_000,
        async () => (await client.topology()).pins.length === 0,
      );
    }),
  );

  it('T6: busy slots migrate to a new shard, which is split, and both halves are merged away', async () => {
    const { client } = running;
    await whileTransferring(running, async () => {
      await client.changeCluster({ kind: 'createShard', replication: 3 });
      for (const key of ['account-2', 'account-3']) {
        const slot = slotOf(bytes(key));
        const move = { source: await ownerOf(client, slot), target: 4, first: slot, last: slot };
        expect((await ended(running, await migrate(client, move))).state).to.equal('done');
      }
      await quorate.expect('shard split 4 --into 2 --wait', 0, /./);
      await Promise.all(
        [4, 5].map((id) => quorate.expect(`shard merge ${id} --into 1 --wait`, 0, /./)),
      );
    });
    const { shards } = await client.topology();
    expect(shards.map(({ shardId }) => shardId)).to.deep.equal([1, 2, 3]);
    await quorate.expect('cluster check', 0, /ok/);
  });

  itAtFullSize('T4: no lock outlasts a forced recovery in the middle of transactions', async () => {
    const { cluster, client, directory } = running;
    const stop = new AbortController();
    const increments = accounts.map((key) => ({ increment: { key: bytes(key), delta: 0 } }));
    let committed = 0;
    const load = Promise.allSettled(
      [increments, increments.toReversed()].map(async (then) => {
        for (;;) {
          await client.txn({ then }, { signal: stop.signal });
          committed++;
        }
      }),
    );
    await cluster.waitFor('transactions', 20_000, () => Promise.resolve(committed > 5));
    await Promise.all(cluster.ids.map((id) => cluster.kill(id)));
    stop.abort();
    await load;
    const [listing, plan] = [join(directory, 'listing.json'), join(directory, 'plan.json')];
    const at = ['--data-directory', cluster.node(1).directory];
    writeFileSync(listing, (await quorate.run(argv`recover list ${at} -o json`)).out);
    writeFileSync(plan, (await quorate.run(argv`recover plan ${listing}`)).out);
    await quorate.expect(argv`recover apply ${at} --plan ${plan} --yes`, 0, /recovers: shard 1/);
    cluster.startNode(1);
    const survivor = new QuorateCommand([cluster.node(1).clientAddress]);
    await survivor.expect('recover advance --timeout 20000', 0, /16,384 slots/);
    expect((await client.txn({ then: increments })).results).to.have.length(accounts.length);
  });
});
