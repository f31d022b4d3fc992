import { expect } from 'chai';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { leaderOf, withCluster } from '../support/fixture.js';
import {
  ended,
  expectWhole,
  fill,
  isAmongManySlots,
  manySlots,
  migrate,
  migrationOf,
  migrationTo,
  Writing,
} from '../support/migrating.js';

/** Returns the applied index and the first log index of the group's replica on this node. */
async function logOf(
  cluster: LocalCluster,
  node: number,
  group: number,
): Promise<{ readonly first: number; readonly applied: number }> {
  const status = await cluster.status(node);
  const found = status?.groups.find(({ groupId }) => groupId === group);
  return { first: found?.firstIndex ?? 0, applied: found?.appliedIndex ?? 0 };
}

const { first, last } = manySlots;
const moments = chooseSize({
  small: 'while slots are copied in',
  full: 'both while slots are copied in and after their ownership has moved',
});

describe('replicas that change while slots migrate', function () {
  this.timeout(240_000);

  it(`R43: hold identical data after one is rebuilt from a snapshot, ${moments}`, () => {
    const flags = { 'log-kept-mib': '1', 'segment-mib': '1' };
    return withCluster({ shards: 2, flags }, async (fixture) => {
      const { client, cluster } = fixture;
      const filled = await fill(client, {
        count: 160,
        size: 100_000,
        acceptsSlot: isAmongManySlots,
      });
      // Fewer batches take less time, so the rate must keep the first migration running.
      const rates = chooseSize({ small: [1_000_000], full: [2_000_000, 100_000_000] });
      for (const [round, bytesPerSecond] of rates.entries()) {
        const [source, target] = round === 0 ? [1, 2] : [2, 1];
        const leader = await leaderOf(cluster, target);
        const away = cluster.nodes.find(({ node }) => node !== leader)?.node ?? 0;
        await cluster.kill(away);
        const { applied } = await logOf(cluster, leader, target);
        const id = await migrate(client, { source, target, first, last, bytesPerSecond });
        if (round === 1) await ended(fixture, id);
        await cluster.waitFor('the log is cut behind the one that is away', 60_000, async () => {
          return (await logOf(cluster, leader, target)).first > applied;
        });
        if (round === 0) expect(await migrationOf(client, id)).to.include({ state: 'running' });
        cluster.startNode(away);
        expect(await ended(fixture, id)).to.include({ state: 'done', reason: '' });
        await expectWhole(fixture, filled);
      }
    });
  });

  itAtFullSize('fail no write and complete the migration during a rolling restart', () =>
    withCluster({ shards: 2 }, async (fixture) => {
      const { client, cluster } = fixture;
      const filled = await fill(client, { count: 400, size: 500 });
      const writing = new Writing(fixture);
      await writing.stopAfter(async () => {
        const throttle = (bytesPerSecond: number): Promise<unknown> =>
          client.changeCluster({ kind: 'throttleMigration', id, bytesPerSecond });
        const move = { source: 1, target: 2, first, last, bytesPerSecond: 65_536 };
        const id = await migrate(client, move);
        await throttle(8192);
        await migrationTo(fixture, id, 'has begun', ({ moved }) => moved > 0);
        for (const { node } of cluster.nodes) {
          await cluster.terminate(node);
          cluster.startNode(node);
          await cluster.waitUntilReady(60_000);
        }
        expect(await migrationOf(client, id)).to.include({ state: 'running' });
        await throttle(100_000_000);
        expect(await ended(fixture, id)).to.include({ state: 'done', reason: '' });
      });
      await expectWhole(fixture, filled, writing.expected);
    }),
  );
});
