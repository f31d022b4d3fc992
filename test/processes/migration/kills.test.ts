import { expect } from 'chai';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { SimRandom } from '../../sim/random.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { testSeed } from '../../support/property-seed.js';
import { type BackgroundLoad } from '../support/background-load.js';
import { leaderOf, withCluster, type Fixture } from '../support/fixture.js';
import { ended, expectWhole, fill, migrate, migrationTo, Writing } from '../support/migrating.js';

/** At this rate, migrating the test data takes a few seconds. */
const bytesPerSecond = 65_536;
const [first, last] = [0, chooseSize({ small: 1023, full: 2047 })];
const slots = last - first + 1;
/** Both sizes have the same number of bytes in the slots that move. */
const data = chooseSize({ small: { count: 400, size: 4000 }, full: { count: 1600, size: 500 } });
/** Several batches of slots remain after the latest kill. */
const movedAtKillMax = Math.floor(slots * chooseSize({ small: 0.5, full: 0.8 }));
const random = new SimRandom(testSeed);

type Victims = (
  cluster: LocalCluster,
  move: { readonly source: number; readonly target: number },
) => Promise<readonly number[]>;

async function leading(cluster: LocalCluster, group: number): Promise<readonly number[]> {
  return [await leaderOf(cluster, group)];
}

const leaderOfSource: Victims = (cluster, { source }) => leading(cluster, source);
const leaderOfTarget: Victims = (cluster, { target }) => leading(cluster, target);
const leaderOfMetadata: Victims = (cluster) => leading(cluster, 0);
const everyNode: Victims = ({ nodes }) => Promise.resolve(nodes.map(({ node }) => node));

/**
 * Kills and restarts nodes at arbitrary points of a migration, which must still complete by itself.
 */
async function killDuring(
  fixture: Fixture,
  load: BackgroundLoad,
  round: number,
  choose: Victims,
): Promise<void> {
  const { client, cluster } = fixture;
  const [source, target] = round % 2 === 0 ? [1, 2] : [2, 1];
  const id = await migrate(client, { source, target, first, last, bytesPerSecond });
  const moment = random.integer(0, movedAtKillMax);
  try {
    // Writes must be in flight at the kill, and nothing may delay it until the migration has ended.
    const killed = await load.withoutPauses(async () => {
      await migrationTo(fixture, id, `has moved ${moment} slots`, ({ moved }) => moved >= moment);
      const victims = await choose(cluster, { source, target });
      await Promise.all(victims.map((node) => cluster.kill(node)));
      return victims;
    });
    for (const node of killed) cluster.startNode(node);
    const end = await ended(fixture, id);
    expect(end).to.include({ state: 'done', moved: slots, reason: '' });
  } catch (error) {
    throw new Error(`round ${round}, killed when ${moment} slots had moved`, { cause: error });
  }
  await cluster.waitUntilReady(30_000);
}

describe('R73, R77: a slot migration whose nodes are killed', function () {
  this.timeout(240_000);

  async function kills(order: readonly Victims[]): Promise<void> {
    await withCluster({ shards: 2 }, async (fixture) => {
      const filled = await fill(fixture.client, data);
      const writing = new Writing(fixture);
      await writing.stopAfter(async () => {
        for (const [round, choose] of order.entries())
          await killDuring(fixture, writing.load, round, choose);
      });
      await expectWhole(fixture, filled, writing.expected);
    });
  }

  const { leaders, victims } = chooseSize({
    small: { leaders: 'source and target', victims: [leaderOfSource, leaderOfTarget] },
    full: {
      leaders: 'source, target and metadata',
      victims: [leaderOfSource, leaderOfTarget, leaderOfMetadata],
    },
  });

  it(`completes and keeps every acknowledged write exactly once, after kills of the ${leaders} leaders`, () =>
    kills(victims));

  itAtFullSize(
    'completes and keeps every acknowledged write exactly once, after a kill of all nodes',
    () => kills([everyNode, everyNode]),
  );
});
