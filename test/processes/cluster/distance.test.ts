/** Runs real nodes in three distant zones. Round trips are counted by other tests, on the manual clock. */
import { expect } from 'chai';
import { connect, QuorateClient } from '../../../src/client/index.js';
import { processClock } from '../../../src/runtime/clock.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { sleep } from '../../../src/runtime/waits.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';

describe('a cluster whose zones are 10, 40 and 150 ms apart', function () {
  this.timeout(240_000);
  const timeoutMs = 90_000;
  const keys = Array.from({ length: 200 }, (_, n) => `key-${n}`);
  const buildValue = (key: string): string => key.padEnd(32 * KiB, '.');
  let cluster: TestCluster;
  let kv: ReturnType<typeof connect>;
  let admin: QuorateClient;

  before(async () => {
    const serverOptions = { 'election-ticks': 40, 'log-kept-mib': 1 };
    cluster = await startCluster({ shards: 2, serverOptions });
    kv = connect({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
    admin = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
    await cluster.setDistances([
      { between: [1, 2], roundTripMs: 10, jitterMs: 2 },
      { between: [2, 3], roundTripMs: 40, jitterMs: 2 },
      { between: [1, 3], roundTripMs: 150, jitterMs: 5, kilobitsPerSecond: 100_000 },
    ]);
  });
  after(async () => {
    kv.close();
    admin.close();
    await cluster.close();
  });

  async function waitUntil(what: string, isDone: () => Promise<boolean>): Promise<void> {
    const deadlineMs = performance.now() + timeoutMs;
    while (!(await isDone())) {
      if (performance.now() > deadlineMs) throw new Error(`not within ${timeoutMs} ms: ${what}`);
      await sleep(processClock, 250);
    }
  }

  it('brings a distant node up to date, and keeps the distance after a heal', async () => {
    await cluster.stop(3);
    await Promise.all(keys.map((key) => kv.put(key, buildValue(key))));
    await cluster.heal();
    await cluster.restart(3, { timeoutMs });
    await cluster.waitUntilHealthy({ timeoutMs });
    await waitUntil('node 3 has measured its distance', async () => {
      const { peers, uptimeMs } = await admin.status(cluster.endpoints[2] ?? '');
      return (
        uptimeMs > 7000 &&
        peers.some(({ nodeId, roundTripUs }) => nodeId === 1 && roundTripUs >= 150_000)
      );
    });
  });

  it('migrates slots between the farthest nodes while a client writes to them', async () => {
    const leaders = [
      { shard: 1, node: 3 },
      { shard: 2, node: 1 },
    ];
    // The key `b` lies in slot 3300, which shard 1 owns.
    await admin.changeCluster({ kind: 'setLeaders', leaders });
    await waitUntil('node 3 leads the source', async () => (await cluster.leaderOf('b')) === 3);
    const moves = [{ source: 1, target: 2, slots: [{ first: 2048, last: 4095 }] }];
    const moved = keys.map((key) => `{b}${key}`).slice(0, 64);
    await Promise.all(moved.map((key) => kv.put(key, buildValue(key))));
    await admin.changeCluster({ kind: 'startMigrations', moves });
    let increments = 0;
    await waitUntil('the migration is done', async () => {
      expect(Number(await kv.increment('b'))).to.equal(++increments);
      return (await admin.topology()).migrations[0]?.state === 'done';
    });
    const isIntact = async (key: string): Promise<boolean> =>
      (await kv.get(key)) === buildValue(key);
    expect(await Promise.all([...keys, ...moved].map(isIntact))).not.to.include(false);
  });
});
