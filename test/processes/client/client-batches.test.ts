import { expect } from 'chai';
import { KvError, QuorateClient } from '../../../src/client/index.js';
import { chooseSize } from '../../support/cases.js';
import { noProgress, withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, leaderOf, text, withCluster } from '../support/fixture.js';

describe('client batches against real nodes', function () {
  this.timeout(120_000);

  it('apply thousands of puts from one event-loop tick, which are then visible through any node', () =>
    withCluster({ shards: chooseSize({ small: 2, full: 4 }) }, async ({ client, cluster }) => {
      // Each shard gets more operations than fit into one batch.
      const length = chooseSize({ small: 2500, full: 10_000 });
      const keys = Array.from({ length }, (_, n) => `key-${n}`);
      await Promise.all(keys.map((key) => client.put({ key: bytes(key), value: bytes(key) })));
      for (const endpoint of cluster.endpoints) {
        const one = new QuorateClient({ endpoints: [endpoint], timeoutMs: 20_000 });
        const replies = await Promise.all(keys.map((key) => one.get({ key: bytes(key) })));
        expect(replies.map(({ kv }) => text(kv?.value))).to.deep.equal(keys);
        one.close();
      }
    }));

  it('R50: apply every increment exactly once, or report an unknown outcome, when leaders are killed', () =>
    withCluster({ shards: 3 }, async ({ client, cluster }) => {
      const counters = ['hot', 'hot', 'hot', ...Array.from({ length: 20 }, (_, n) => `n-${n}`)];
      const counts = new Map<string, { acknowledged: number; unknown: number }>();
      const increment = async ({ worker }: StepPosition): Promise<unknown> => {
        const key = counters[worker % counters.length] ?? '';
        const count = counts.get(key) ?? { acknowledged: 0, unknown: 0 };
        counts.set(key, count);
        try {
          await client.increment({ key: bytes(key), delta: 1 });
          return ++count.acknowledged;
        } catch (error) {
          if (!(error instanceof KvError)) throw error;
          if (error.outcome === 'unknown') count.unknown += 1;
          return noProgress;
        }
      };
      await withLoad({ perSecond: 600, workers: 600 }, increment, async (load) => {
        for (let round = 0; round < chooseSize({ small: 1, full: 2 }); round++) {
          const leader = await leaderOf(cluster);
          // Large batches must be in flight at the kill, so that the client retries them.
          await load.withoutPauses(async () => {
            await cluster.kill(leader);
            cluster.startNode(leader);
            await load.waitForSteps();
          });
          await cluster.waitUntilReady(30_000);
        }
      });
      let unknown = 0;
      for (const [key, count] of counts) {
        const { kv } = await client.get({ key: bytes(key) });
        const most = count.acknowledged + count.unknown;
        expect(Number(text(kv?.value)), key).to.be.within(count.acknowledged, most);
        unknown += count.unknown;
      }
      // Every retry reuses its session, so the session record resolves each outcome before the
      // deadline.
      expect(unknown).to.equal(0);
    }));
});
