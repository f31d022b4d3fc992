/** Follows "Upgrade with downtime" of docs/operate/upgrade.md, from each release that has no rolling upgrade. */
import { expect } from 'chai';
import { supportedClusterLevel } from '../../src/config/level.js';
import { defaultServerEntryPoint } from '../../src/testing/local-cluster.js';
import { withCluster } from '../processes/support/fixture.js';
import { expectWhole, fill } from '../processes/support/migrating.js';
import { loadRelease, previousVersion, releaseCommits, type Version } from './released-versions.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { chooseSize } from '../support/cases.js';

/**
 * The small size has the oldest and the newest release that need this kind of upgrade. The data of those
 * between them is opened by `directories.test.ts`.
 */
const versions = chooseSize<readonly Version[]>({
  small: ['0.1.0', '0.4.0'],
  full: (Object.keys(releaseCommits) as Version[]).filter((each) => each !== previousVersion),
});

describe('an upgrade in which all nodes stop', function () {
  this.timeout(240_000);

  for (const version of versions) {
    it(`keeps all keys of three nodes of ${version}, and reaches the highest level`, async function () {
      const { server } = await loadRelease(this, version);
      await withCluster({ shards: 2, program: server }, async (fixture) => {
        const { cluster, client } = fixture;
        const filled = await fill(client, { count: 500, size: 100 });
        await Promise.all(cluster.ids.map((node) => cluster.terminate(node)));
        cluster.program = defaultServerEntryPoint;
        for (const node of cluster.ids) cluster.startNode(node);
        await cluster.waitUntilReady(60_000);
        const quorate = new QuorateCommand(cluster.endpoints);
        await quorate.expect(
          'cluster check --timeout 45s',
          0,
          /^ok: 2 shards, 6 replicas, 500 keys/,
        );
        await quorate.expect('cluster upgrade', 0, /ok/);
        expect((await client.topology()).level).to.equal(supportedClusterLevel);
        await expectWhole(fixture, filled);
      });
    });
  }
});
