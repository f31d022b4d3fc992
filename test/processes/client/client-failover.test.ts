import { expect } from 'chai';
import { KvError, QuorateClient, ReadLevel } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { noProgress, startLoadForEach } from '../support/background-load.js';
import { bytes, leaderOf, text, withCluster } from '../support/fixture.js';

/** Counts the acknowledged writes and the unknown outcomes of one kind of request. */
class Tally {
  acknowledged = 0;
  unknown = 0;

  async count(work: () => Promise<unknown>): Promise<unknown> {
    try {
      await work();
      return ++this.acknowledged;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      if (error.outcome === 'unknown') this.unknown += 1;
      return noProgress;
    }
  }

  check(found: number, what: string): void {
    expect(found, what).to.be.within(this.acknowledged, this.acknowledged + this.unknown);
    // Every retry reuses its session, so the session record resolves each outcome before the
    // deadline.
    expect(this.unknown, `${what} with an unknown outcome`).to.equal(0);
  }
}

/** Sorts keys into the order in which a scan returns them. */
const inOrder = (keys: Iterable<string>): string[] =>
  [...keys].sort((a, b) => slotOf(bytes(a)) - slotOf(bytes(b)) || (a < b ? -1 : 1));

async function scanned(client: QuorateClient, prefix: string, level?: number): Promise<string[]> {
  const keys: string[] = [];
  const request = {
    prefix: bytes(prefix),
    pageBytes: 4096,
    ...(level === undefined ? {} : { level }),
  };
  for await (const { kvs = [] } of client.scan(request))
    keys.push(...kvs.map(({ key }) => text(key) ?? ''));
  return keys;
}

describe('a client whose nodes are killed', function () {
  this.timeout(120_000);

  it('R50: neither loses nor duplicates a write in unary RPCs, batches and transactions, and can scan all keys', () =>
    withCluster({ shards: 3 }, async ({ cluster, client }) => {
      const single = new QuorateClient({
        endpoints: cluster.endpoints,
        batching: false,
        timeoutMs: 20_000,
      });
      const fixed = Array.from({ length: 300 }, (_, n) => `fixed-${n}`);
      await client.batch(fixed.map((key) => ({ put: { key: bytes(key), value: bytes(key) } })));
      const tallies = { single: new Tally(), batched: new Tally(), txn: new Tally() };
      const puts = new Set<string>();
      const increment = (each: QuorateClient, key: string) => () =>
        each.increment({ key: bytes(key), delta: 1 });
      const both = ['{pair}a', '{pair}b'].map((key) => ({
        increment: { key: bytes(key), delta: 1 },
      }));
      const steps: readonly ((turn: number) => Promise<unknown>)[] = [
        ...Array.from({ length: 4 }, () => () => tallies.single.count(increment(single, 'single'))),
        ...Array.from(
          { length: 8 },
          () => () => tallies.batched.count(increment(client, 'batched')),
        ),
        () => tallies.txn.count(() => client.txn({ then: both })),
        () => tallies.txn.count(() => single.txn({ then: both })),
        async (turn) => {
          const key = `put-${turn}`;
          await client.put({ key: bytes(key), value: bytes(key) });
          puts.add(key);
        },
        async () => expect(await scanned(client, 'fixed-')).to.deep.equal(inOrder(fixed)),
      ];
      const load = startLoadForEach(steps, 60, (step, turn) => step(turn));
      await load.stopAfter(async () => {
        const leader = await leaderOf(cluster);
        // Requests of each kind must be in flight at the kill, so that the clients retry them.
        await load.withoutPauses(() => cluster.kill(leader));
        await load.waitForSteps(2);
        cluster.startNode(leader);
        await cluster.waitUntilReady(30_000);
        await load.waitForSteps(2);
      });
      const valueOf = async (key: string): Promise<number> =>
        Number(text((await client.get({ key: bytes(key) })).kv?.value));
      tallies.single.check(await valueOf('single'), 'increments one by one');
      tallies.batched.check(await valueOf('batched'), 'increments in batches');
      tallies.txn.check(await valueOf('{pair}a'), 'transactions');
      expect(await valueOf('{pair}b')).to.equal(await valueOf('{pair}a'));
      const found = new Set(await scanned(client, 'put-'));
      expect(
        [...puts].filter((key) => !found.has(key)),
        'acknowledged puts',
      ).to.deep.equal([]);
      single.close();
    }));

  it('R50: returns all keys of a scan once and in order when the leader is killed between pages', () =>
    withCluster({ shards: 4 }, async ({ cluster, client }) => {
      const keys = Array.from({ length: 2000 }, (_, n) => `key-${n}`);
      await client.batch(keys.map((key) => ({ put: { key: bytes(key), value: bytes(key) } })));
      let started = 0;
      let kill: Promise<void> | undefined;
      /** Kills the leader once, as soon as both scans have started. */
      const killOnce = (): Promise<void> | undefined => {
        if (started === 2) kill ??= leaderOf(cluster).then((leader) => cluster.kill(leader));
        return kill;
      };
      const scan = async (level: number): Promise<string[]> => {
        const found: string[] = [];
        for await (const { kvs = [] } of client.scan({ pageBytes: 2048, level })) {
          const before = found.length;
          found.push(...kvs.map(({ key }) => text(key) ?? ''));
          if (before < 600 && found.length >= 600) started += 1;
          if (found.length >= 600) await killOnce();
        }
        return found;
      };
      const levels = [ReadLevel.LINEARIZABLE, ReadLevel.AT_LEAST];
      for (const found of await Promise.all(levels.map(scan)))
        expect(found).to.deep.equal(inOrder(keys));
      expect(kill).to.not.equal(undefined);
    }));

  it("D21: can write even if a follower's clock is an hour ahead", () =>
    withCluster({}, async ({ cluster, client }) => {
      const key = bytes('k');
      await client.put({ key, value: bytes('before') });
      const leader = await leaderOf(cluster);
      const fast = cluster.nodes.find(({ node }) => node !== leader)?.node ?? 1;
      await cluster.kill(fast);
      const { NODE_OPTIONS: before } = process.env;
      const hourMs = 3_600_000;
      const script = `const now=Date.now.bind(Date);Date.now=()=>now()+${hourMs}`;
      process.env['NODE_OPTIONS'] = `--import=data:text/javascript,${encodeURIComponent(script)}`;
      cluster.startNode(fast);
      if (before === undefined) delete process.env['NODE_OPTIONS'];
      else process.env['NODE_OPTIONS'] = before;
      await cluster.waitUntilReady(30_000);
      for (const batching of [true, false]) {
        const seeded = new QuorateClient({
          endpoints: [cluster.node(fast).clientAddress],
          batching,
          timeoutMs: 20_000,
        });
        for (const level of [ReadLevel.STALE, ReadLevel.AT_LEAST, ReadLevel.LINEARIZABLE])
          for (let n = 0; n < 6; n++)
            expect((await seeded.get({ key, level })).found).to.equal(true);
        await seeded.put({ key, value: bytes('after') });
        expect(
          (await seeded.txn({ then: [{ put: { key, value: bytes('x') } }] })).succeeded,
        ).to.equal(true);
        seeded.close();
      }
    }));
});
