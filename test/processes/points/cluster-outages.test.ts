/** Checks that restore points resume by themselves after outages of the cluster. One command runs throughout. */
import { expect } from 'chai';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { takeClusterSnapshot } from '../../../src/backup/cut/cut.js';
import { PointLog } from '../../../src/backup/points/point-log.js';
import { findJournalStarts } from '../../../src/backup/recording/point-plan.js';
import { createClusterAccess } from '../../../src/cli/backup/cluster-calls.js';
import { itAtFullSize } from '../../support/cases.js';
import { seededBytes } from '../../support/seeded-random.js';
import { bytes } from '../support/fixture.js';
import { LedgerWorkload } from '../support/ledger-workload.js';
import { dumpCluster, readAllPoints, readPoint } from '../support/point-contents.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import type { RunningCommand } from '../support/running-command.js';

describe('restore points after an outage', function () {
  this.timeout(900_000);
  let sites: RecoverySites;
  let primary: Site;
  let ledger: LedgerWorkload;
  let backupRun: RunningCommand;

  /** Waits for a point that equals the idle cluster, and returns the slots that were copied whole after point `since`. */
  async function expectResumed(since: number): Promise<number> {
    const last = await sites.waitForFreshPoint(backupRun);
    expect(await readPoint(sites.openStore(), last)).to.eql(await dumpCluster(primary.quorate));
    const log = new PointLog(sites.openStore());
    let copied = 0;
    for await (const point of log.walk(await log.readHeader(since), last))
      copied += point.copiedSlots.length;
    return copied;
  }

  /** Runs `work` while the command is frozen, and returns the number of a point from before that. */
  async function withoutPoints(work: () => Promise<unknown>): Promise<number> {
    const since = await sites.waitForFreshPoint(backupRun);
    process.kill(backupRun.pid, 'SIGSTOP');
    await work().finally(() => process.kill(backupRun.pid, 'SIGCONT'));
    return since;
  }

  const writeNumbers = (): Promise<void> => ledger.runDuring(() => ledger.waitForNumbers(20));

  before(async () => {
    sites = new RecoverySites();
    primary = await sites.startPrimary({ shards: 2 });
    ledger = new LedgerWorkload(primary.client);
    backupRun = await sites.takePoints(primary);
    await writeNumbers();
  });

  after(() => sites.stop());

  it('continue from the key journals after all nodes were killed', async () => {
    const { cluster, quorate } = primary;
    const since = await withoutPoints(async () => {
      await writeNumbers();
      await Promise.all(cluster.ids.map((id) => cluster.kill(id)));
    });
    await backupRun.waitForOutput(/restore points have failed/, 300_000);
    const duringOutage = new Date().toISOString();
    const lastBefore = await sites.findNewestPoint();
    for (const id of cluster.ids) cluster.startNode(id);
    await cluster.waitUntilReady(120_000);
    expect(await expectResumed(since)).to.equal(0);
    expect(backupRun.output).to.include('restore points have resumed');
    const gap = new RegExp(`using point ${lastBefore} .*lacks the writes of the .* before`);
    await quorate.expect(argv`backup cat ${sites.location} --at ${duringOutage}`, 0, gap);
  });

  async function overflowJournals(): Promise<void> {
    const { client, cluster, quorate } = primary;
    await quorate.expect('cluster settings backupJournalMib 1', 0, /./);
    const hasOverflowed = async (): Promise<boolean> => {
      const { shards } = await new PointLog(sites.openStore()).read(await sites.findNewestPoint());
      const cut = await takeClusterSnapshot(createClusterAccess(client), true);
      await cut.close();
      return findJournalStarts(shards, cut.snapshots).size === 0;
    };
    const since = await withoutPoints(async () => {
      await writeNumbers();
      for (let batch = 0; batch < 40; batch++) {
        const keys = Array.from(
          { length: 100 },
          (_, n) => `{${n % 16}}` + seededBytes(500, `${batch} ${n}`).toString('hex'),
        );
        await Promise.all(keys.map((key) => client.put({ key: bytes(key), value: bytes('x') })));
      }
      await cluster.waitFor('no journal reaches back to the last point', 120_000, hasOverflowed);
    });
    expect(await expectResumed(since)).to.be.above(0);
    await quorate.expect('cluster settings backupJournalMib 1024', 0, /./);
  }

  async function forceRecovery(): Promise<void> {
    const { client, cluster, quorate, directory } = primary;
    const accepted = await dumpCluster(quorate);
    await cluster.waitFor('the replicas are equal', 120_000, async () => {
      return (await quorate.run(argv`cluster check`)).code === 0;
    });
    await cluster.kill(1);
    // Writing the same key once on each side of the recovery gives its slot the same change number twice.
    await client.put({ key: bytes('contested'), value: bytes('lost') });
    await client.put({ key: bytes('lost'), value: bytes('lost') });
    const since = await withoutPoints(async () => {
      for (const id of [2, 3]) {
        await cluster.kill(id);
        rmSync(cluster.node(id).directory, { recursive: true });
      }
      const survivor = argv`--data-directory ${cluster.node(1).directory}`;
      const [listing, plan] = [join(directory, 'listing.json'), join(directory, 'plan.json')];
      writeFileSync(
        listing,
        (await quorate.expect(argv`recover list ${survivor} -o json`, 0, /./)).out,
      );
      writeFileSync(plan, (await quorate.expect(argv`recover plan ${listing}`, 0, /./)).out);
      await quorate.expect(argv`recover apply ${survivor} --plan ${plan} --yes`, 0, /recovers/);
      cluster.startNode(1);
      await client.put({ key: bytes('contested'), value: bytes('kept') });
    });
    expect((await readPoint(sites.openStore(), since)).get('contested')).to.equal('lost');
    expect(await expectResumed(since)).to.be.above(0);
    expect(await dumpCluster(quorate)).to.eql(new Map([...accepted, ['contested', 'kept']]));
    await quorate.expect('recover advance --timeout 45s', 0, /advanced/);
    await writeNumbers();
    await expectResumed(since);
  }

  itAtFullSize('copy whole slots after the key journals have overflowed', overflowJournals);

  itAtFullSize(
    'follow a forced recovery that has lost writes which earlier points hold',
    forceRecovery,
  );

  it('are all consistent cuts', async () => {
    expect(await backupRun.stop(), backupRun.output).to.equal(0);
    let highest = 0;
    for await (const { header, contents } of readAllPoints(sites.openStore()))
      highest = ledger.expectConsistent(contents, header);
    expect(highest).to.equal(ledger.lastNumber);
    await primary.quorate.expect(argv`backup verify ${sites.location}`, 0, /points/);
  });
});
