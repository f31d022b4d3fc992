/** Follows "Upgrade with downtime" of docs/operate/upgrade.md with recorded clusters. */
import { expect } from 'chai';
import { supportedClusterLevel } from '../../src/config/level.js';
import { bytes, text } from '../processes/support/fixture.js';
import { ended, expectWhole, ownerOf } from '../processes/support/migrating.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { chooseSize } from '../support/cases.js';
import { migratedSlots, openRecordedCluster, type OpenedCluster } from './recorded-clusters.js';
import { releaseCommits, type Version } from './released-versions.js';

/**
 * At the small size, the migrations below stand for 0.5.0, and `directories.test.ts` opens the data of
 * the other releases.
 */
const versions = chooseSize<readonly Version[]>({
  small: ['0.1.0', '0.4.0'],
  full: Object.keys(releaseCommits) as Version[],
});

/** Checks that each counter has all its acknowledged increments, and returns the counters' values. */
async function readCounters({ client, recorded }: OpenedCluster): Promise<Map<string, string>> {
  const counters = new Map<string, string>();
  for (const [key, acknowledged] of Object.entries(recorded.counters)) {
    const value = text((await client.get({ key: bytes(key) })).kv?.value);
    expect(Number(value), key).to.be.within(acknowledged, acknowledged + 1);
    counters.set(key, String(value));
  }
  return counters;
}

async function expectUpgrade(opened: OpenedCluster): Promise<void> {
  const values = new Map([
    ...Object.entries(opened.recorded.values),
    ...(await readCounters(opened)),
  ]);
  const quorate = new QuorateCommand(opened.cluster.endpoints);
  await quorate.expect(
    'cluster check --timeout 45s',
    0,
    new RegExp(`^ok: 2 shards, 6 replicas, ${values.size} keys`),
  );
  await quorate.expect('cluster upgrade', 0, /ok/);
  expect((await opened.client.topology()).level).to.equal(supportedClusterLevel);
  await expectWhole(opened, values);
}

describe('an upgrade in which all nodes stop', function () {
  this.timeout(300_000);
  let opened: OpenedCluster | undefined;

  afterEach(async () => {
    await opened?.stop();
    opened = undefined;
  });

  for (const version of versions)
    it(`keeps all keys of three nodes of ${version} that were killed under load with one behind, and reaches the highest level`, async () => {
      opened = await openRecordedCluster(version, 'killed');
      await expectUpgrade(opened);
    });

  for (const scenario of ['frozen', 'handed-over'] as const)
    it(`finishes a migration of level 7 whose slots were ${scenario.replace('-', ' ')} at the kill`, async () => {
      opened = await openRecordedCluster('0.5.0', scenario);
      expect(await ended(opened, 1)).to.include({ state: 'done' });
      for (const slot of Object.values(migratedSlots))
        expect(await ownerOf(opened.client, slot)).to.equal(2);
      await expectUpgrade(opened);
    });
});
