import { expect } from 'chai';
import { connect, type KvConnection } from '../../../src/client/index.js';
import { parseMetrics, valueOf } from '../../support/prometheus-text.js';
import { startCluster, type RunningCluster } from '../support/fixture.js';

/** The tombstones of these jobs fill several segments, each of which takes an iterator. */
const finishedJobs = 16_000;
const jobsPerTransaction = 800;
const shards = 2;
const toKey = (n: number): string => `queue/{jobs}/${100_000 + n}`;

describe('the head of a queue on a real cluster', function () {
  this.timeout(120_000);
  let running: RunningCluster;
  let kv: KvConnection;

  before(async () => {
    running = await startCluster({ nodes: 3, shards });
    kv = connect({ endpoints: running.cluster.endpoints, timeoutMs: 45_000 });
  });

  after(async () => {
    kv?.close();
    await running?.stop();
  });

  async function countIterators(): Promise<number> {
    let count = 0;
    for (const { httpAddress } of running.cluster.nodes) {
      const text = await (await fetch(`http://${httpAddress}/metrics`)).text();
      count += valueOf(parseMetrics(text), 'quorate_engine_iterators_opened_total');
    }
    return count;
  }

  /** Waits for a read with one iterator per shard at most. A node's first read and background work add some. */
  function waitForCheapRead(open: () => AsyncIterable<object>, job: number): Promise<unknown> {
    return running.cluster.waitFor(`a cheap read of ${String(open)}`, 30_000, async () => {
      const before = await countIterators();
      const entries = open()[Symbol.asyncIterator]();
      expect((await entries.next()).value).to.include({ key: toKey(job) });
      await entries.return?.();
      return (await countIterators()) - before <= shards;
    });
  }

  it('D577: takes at most one seek per shard after many finished jobs, and shows one that is retried', async () => {
    for (let from = 0; from < finishedJobs; from += jobsPerTransaction) {
      const [adding, finishing] = [kv.txn(), kv.txn()];
      for (let n = from; n < from + jobsPerTransaction; n++) {
        adding.put(toKey(n + 1), 'job');
        finishing.delete(toKey(n));
      }
      await adding.commit();
      await finishing.commit();
    }
    // The first prefix lies in one slot, and the second is read through the key index.
    for (const prefix of ['queue/{jobs}/', 'queue/'])
      for (const open of [
        () => kv.list({ prefix, sorted: true, limit: 1 }),
        () => kv.list({ prefix, reverse: true }),
        () => kv.list({ prefix }),
        () => kv.watch({ prefix, current: true }),
      ])
        await waitForCheapRead(open, finishedJobs);
    await kv.put(toKey(5000), 'job');
    await waitForCheapRead(() => kv.list({ prefix: 'queue/', sorted: true, limit: 1 }), 5000);
  });
});
