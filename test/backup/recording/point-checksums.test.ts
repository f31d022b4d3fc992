import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import type { JournaledCluster } from './journaled-cluster.js';
import { backupIntervalMs, RecordingSite, type Runner } from './recording-site.js';

describe('the content of a new restore point', () => {
  let site: RecordingSite;
  let cluster: JournaledCluster;
  let runner: Runner;

  beforeEach(async () => {
    site = new RecordingSite();
    cluster = site.access;
    runner = await site.start();
  });

  /** Counts the slots that have a checksum at a point. The cluster has four slots. */
  async function countChecksums(number: number): Promise<number> {
    const { slots } = await site.log.readState(number);
    return [...slots.values()].filter(({ sum }) => sum !== undefined).length;
  }

  async function takeBackup(): Promise<void> {
    site.clock.stall(backupIntervalMs);
    await runner.scheduler.runRound();
  }

  it('D776: reveals a missed overwrite that the recorder could not notice', async () => {
    cluster.writeUnlisted('{a}2', 'missed');
    await site.writePoints(runner, 1);
    await rejects(site.verifyPoints(), /of point 2 does not have the checksum/);
  });

  it('keeps the checksums of unchanged slots under leaders of release 0.5.0', async () => {
    await site.writePoints(runner, 1);
    cluster.isUpgraded = false;
    await site.writePoints(runner, 1);
    cluster.isUpgraded = true;
    await runner.takePoint();
    expect(await Promise.all([2, 3, 4].map(countChecksums))).to.eql([4, 3, 4]);
    expect(await site.verifyPoints()).to.eql([1, 2, 3, 4]);
  });

  const rollbacks: Readonly<Record<string, () => void>> = {
    'passes the index of the last point': () => {
      for (let n = 0; n < 9; n++) cluster.write('{a}1', `other ${n}`);
    },
    'has its first command after the index of the last point': () => {
      cluster.index += 9;
      cluster.write('{a}1', 'other');
    },
  };
  for (const [history, write] of Object.entries(rollbacks))
    it(`D777: is right after a rollback of all disks, if the new log ${history}`, async () => {
      const rollBack = cluster.copyDisks();
      site.clock.stall(1000);
      cluster.write('{a}2', 'lost');
      await runner.takePoint();
      rollBack();
      write();
      await site.writePoints(runner, 2);
      expect(await site.verifyPoints()).to.eql([1, 2, 3, 4]);
      expect(site.warnings.join()).to.include('does not continue point 2, because its log');
    });

  it('D777: is right after a rollback under leaders of release 0.5.0, if a change number has fallen', async () => {
    cluster.isUpgraded = false;
    const rollBack = cluster.copyDisks();
    cluster.write('{b}1', 'lost');
    await runner.takePoint();
    rollBack();
    for (let n = 0; n < 9; n++) cluster.write('{a}1', `other ${n}`);
    await runner.takePoint();
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
  });

  it('D777: is right if the journal has missed the only write of a slot', async () => {
    await runner.takePoint();
    for (const key of ['{b}1', '{b}2']) {
      cluster.writeUnlisted(key, 'missed');
      await runner.takePoint();
      cluster.isUpgraded = false;
    }
    expect(await site.verifyPoints()).to.eql([1, 2, 3, 4]);
    expect(site.warnings.join()).to.include('its key journal does not explain the state of slot');
  });

  it('still comes from the journals after elections', async () => {
    for (let n = 0; n < 3; n++) {
      cluster.elect();
      await site.writePoints(runner, 1);
    }
    expect(site.warnings).to.eql([]);
    expect(await site.log.read(4)).to.deep.include({ written: 1, copiedSlots: [] });
  });

  it('D778: has no checksum that a backup has found wrong, until another backup confirms it', async () => {
    cluster.checksumError = 1;
    await takeBackup();
    await site.writePoints(runner, 1);
    runner = await site.start();
    await site.writePoints(runner, 1);
    expect(await site.verifyPoints()).to.eql([1, 2, 3, 4]);
    await site.expectNoDamage();
    cluster.checksumError = 0;
    await takeBackup();
    await site.writePoints(runner, 1);
    expect(await Promise.all([3, 4, 6].map(countChecksums))).to.eql([0, 0, 4]);
  });

  it('D778: stays restorable if it was taken while that backup was being copied', async () => {
    cluster.checksumError = 1;
    site.interruptAt(/^backups\/.*\.json$/, () => site.writePoints(runner, 1));
    await takeBackup();
    expect(await countChecksums(3)).to.equal(4);
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
  });

  it('D778: has no checksums between the discovery of damage and the next backup', async () => {
    cluster.checks = { lastDamageMs: site.clock.wallMs() + 1, checkedMs: undefined };
    await takeBackup();
    await site.writePoints(runner, 1);
    expect(await Promise.all([2, 3].map(countChecksums))).to.eql([0, 4]);
  });

  it('D778: has no checksums after a backup of release 0.5.0 that could not confirm them', async () => {
    Object.assign(cluster, { isUpgraded: false, checksumError: 1 });
    await takeBackup();
    cluster.isUpgraded = true;
    await site.writePoints(runner, 1);
    expect(await countChecksums(3)).to.equal(0);
  });
});
