import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { pointPath } from '../../../src/backup/format/point-file.js';
import { countUp } from '../../../src/backup/points/point-log.js';
import { pruneBackups, sweepLeftovers } from '../../../src/backup/retention/prune.js';
import { manifestPath } from '../../../src/backup/format/repository.js';
import { findPointDamage } from '../../../src/backup/retention/point-health.js';
import { dayMs } from '../../../src/backup/retention/policy.js';
import { verifyPoints } from '../../../src/backup/retention/verify-points.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { MemoryStore } from '../support/memory-store.js';
import { PointSite } from './point-site.js';

const range = (first: number, last: number): readonly number[] => [...countUp(first, last)];

describe('pruning restore points', function () {
  this.timeout(120_000);
  let site: PointSite;
  beforeEach(() => {
    site = new PointSite();
  });

  async function expectNoDamage(): Promise<void> {
    const { repository } = site;
    expect((await verifyPoints(repository, await repository.read(), 'all')).problems).to.deep.equal(
      [],
    );
    expect(await findPointDamage(repository)).to.equal(undefined);
  }

  it('D711: keeps the points back to the oldest recent backup, and none for daily ones or copies', async () => {
    site.intervalMs = dayMs;
    const [first] = await site.runRounds(4);
    site.store.copy(manifestPath(first?.id ?? ''), manifestPath('saved'));
    expect(await pruneBackups(site.repository, 2, 4)).to.deep.include({
      backups: [],
      points: 6,
      packs: 5,
    });
    expect(await site.restoreAll()).to.deep.equal(range(7, 12));
    await expectNoDamage();
  });

  it('D711: keeps the points of a sound backup that only damaged ones follow', async () => {
    const backups = await site.runRounds(3);
    await site.repository.markDamaged(backups[2]?.id ?? '');
    await pruneBackups(site.repository, 1);
    expect(await site.restoreAll()).to.deep.equal(range(4, 9));
  });

  itWithAllCases(
    'D711: leaves no damage if it is killed before any deletion, and finishes when repeated',
    async () => {
      site.intervalMs = dayMs;
      await site.runRounds(3);
      const { store, repository } = site;
      const remove = store.remove.bind(store);
      let runs = 0;
      // Each run deletes one more file, and is then killed.
      for (let isDone = false; !isDone; runs++) {
        let removals = 0;
        store.remove = (path) =>
          ++removals > 1 ? Promise.reject(new Error('killed')) : remove(path);
        await pruneBackups(repository, 1, 2).catch((error: unknown) =>
          expect(String(error)).to.include('killed'),
        );
        isDone = removals <= 1;
        expect(await site.restoreAll()).to.include.members([7, 8, 9]);
        await expectNoDamage();
        expect(runs).to.be.below(20);
      }
      expect(runs).to.be.above(10);
      expect(site.listLogFiles()).to.have.length(6);
    },
  );

  it('D711: harms neither a writer nor a check that runs at the same time', async () => {
    for (let seed = 1; seed <= cases(10); seed++) {
      site = new PointSite(new MemoryStore(seed));
      await site.runRounds(3);
      await Promise.all([pruneBackups(site.repository, 1), site.runRounds(1), expectNoDamage()]);
      expect(await site.restoreAll()).to.include.members([10, 11, 12]);
      await expectNoDamage();
    }
  });

  it('D712: deletes the leftovers of committed points, and no file that may be needed or is foreign', async () => {
    await site.runRounds(1);
    await site.change().point();
    site.store.files.set(pointPath(2), Buffer.from('damaged'));
    site.store.files.set('log/000000000003.txt', Buffer.from('notes'));
    for (const number of [2, 5]) site.leavePack(number);
    site.leavePack(5, '.0123456789ab.part');
    const needed = site.listLogFiles();
    for (const prune of [
      () => sweepLeftovers(site.repository),
      () => pruneBackups(site.repository, 1),
    ]) {
      site.leavePack(3);
      site.leavePack(4, '.0123456789ab.part');
      await prune();
      expect(site.listLogFiles()).to.deep.equal(needed);
    }
  });

  it('D713: keeps the backup of the newest points although manual backups are newer', async () => {
    await site.runRounds(2);
    await site.manualBackup();
    await pruneBackups(site.repository, 1);
    await site.change().point();
    expect(await site.restoreAll()).to.deep.equal(range(4, 7));
    expect(site.warnings.join()).to.include('the newest restore points need it');
  });

  it('D711: keeps only the file of the last point once points are switched off', async () => {
    await site.runRounds(2);
    await site.repository.markPoints({ first: 6, last: 6, kind: 'damaged' });
    site.leavePack(7);
    site.nowMs += dayMs;
    const { id } = await site.manualBackup();
    await pruneBackups(site.repository, 2);
    expect(await site.listNumbers()).to.deep.equal([4, 5, 6]);
    await pruneBackups(site.repository, 1);
    expect(site.listLogFiles()).to.deep.equal([pointPath(6)]);
    expect(await site.repository.list()).to.deep.include({ manifests: [id], pointMarkers: [] });
    await expectNoDamage();
  });

  it('deletes points that no backup precedes, unless one is running or still being copied', async () => {
    const { repository, store } = site;
    for (let attempt = 0; attempt < 3; attempt++) {
      await site.restart().point();
      await site.change().point();
    }
    const running = await repository.beginBackup();
    await sweepLeftovers(repository);
    await repository.removeInProgressMarker(running);
    const copiedPack = `data/${'a'.repeat(64)}`;
    store.files.set(copiedPack, Buffer.alloc(100));
    await sweepLeftovers(repository);
    store.files.delete(copiedPack);
    await pruneBackups(repository, 1);
    expect(await site.listNumbers()).to.deep.equal(range(1, 6));
    await sweepLeftovers(repository);
    expect(await site.listNumbers()).to.deep.equal([5, 6]);
  });

  it('deletes no point while a manifest is unreadable', async () => {
    const [first] = await site.runRounds(2);
    site.store.files.set(manifestPath(first?.id ?? ''), Buffer.from('damaged'));
    await rejects(pruneBackups(site.repository, 1), /is damaged/);
    expect(await site.listNumbers()).to.deep.equal(range(1, 6));
  });

  it('rejects a new location whose log/ has the files of another program', async () => {
    site.store.files.set('log/syslog', Buffer.alloc(1));
    await rejects(site.manualBackup(), /other files and no backups, such as log\/syslog/);
  });
});
