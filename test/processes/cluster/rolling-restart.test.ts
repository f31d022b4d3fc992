import { expect } from 'chai';
import { startLoadForEach } from '../support/background-load.js';
import { bytes, text, withCluster } from '../support/fixture.js';

describe('a rolling restart', function () {
  this.timeout(120_000);

  it('of all nodes under load fails no request, and applies every increment exactly once', () =>
    withCluster({ nodes: 3, shards: 6 }, async ({ cluster, client }) => {
      const counters = Array.from({ length: 6 }, (_, i) => `counter-${i}`);
      const done = new Map<string, number>();
      const load = startLoadForEach(counters, 30, async (key, turn) => {
        await client.increment({ key: bytes(key), delta: 1 });
        done.set(key, turn + 1);
        const { kv } = await client.get({ key: bytes(key) });
        expect(Number(text(kv?.value)), key).to.equal(turn + 1);
      });
      await load.stopAfter(async () => {
        for (const { node } of cluster.nodes) {
          // Requests must be in flight while the node hands over its shards.
          await load.withoutPauses(() => cluster.terminate(node));
          cluster.startNode(node);
          await cluster.waitUntilReady(30_000);
          await load.waitForSteps();
        }
      });
      for (const key of counters) {
        const { kv } = await client.get({ key: bytes(key) });
        expect(Number(text(kv?.value)), key).to.equal(done.get(key));
      }
    }));
});
