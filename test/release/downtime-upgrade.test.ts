/** Follows "Upgrade with downtime" of docs/operate/upgrade.md with recorded clusters. */
import { expect } from 'chai';
import { servingClusterLevel, supportedClusterLevel } from '../../src/config/level.js';
import { ended, expectWhole, ownerOf } from '../processes/support/migrating.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { chooseSize } from '../support/cases.js';
import { describeLevelRaise } from './level-raise-suite.js';
import {
  expectRecordedWrites,
  migratedSlots,
  prepareRecordedCluster,
  startNodes,
  type OpenedCluster,
} from './recorded-clusters.js';
import { releaseCommits, type Version } from './released-versions.js';

const versions = Object.keys(releaseCommits) as Version[];
/** With these releases, the missing node also returns. At the small size, the migrations below stand for 0.5.0. */
const versionsWithReturn = chooseSize<readonly Version[]>({
  small: ['0.1.0'],
  full: versions,
});

async function expectService(opened: OpenedCluster): Promise<ReadonlyMap<string, string>> {
  const values = await expectRecordedWrites(opened, opened.client);
  expect((await opened.client.topology()).level).to.equal(servingClusterLevel);
  return values;
}

async function expectUpgrade(opened: OpenedCluster): Promise<void> {
  const values = await expectService(opened);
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
    it(`D925: serves all keys of ${version} without a command, although its nodes were killed under load, one is behind and one is missing`, async () => {
      opened = await prepareRecordedCluster(version, 'killed');
      await startNodes(opened.cluster, [2, 3]);
      await expectService(opened);
      if (!versionsWithReturn.includes(version)) return;
      await startNodes(opened.cluster, [1]);
      await expectUpgrade(opened);
    });

  for (const scenario of ['frozen', 'handed-over'] as const)
    it(`finishes a migration of level 7 whose slots were ${scenario.replace('-', ' ')} at the kill`, async () => {
      opened = await prepareRecordedCluster('0.5.0', scenario);
      await startNodes(opened.cluster);
      expect(await ended(opened, 1)).to.include({ state: 'done' });
      for (const slot of Object.values(migratedSlots))
        expect(await ownerOf(opened.client, slot)).to.equal(2);
      await expectUpgrade(opened);
    });
});

describeLevelRaise();
