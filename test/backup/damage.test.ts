import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { encodeManifest, type Manifest } from '../../src/backup/format/manifest.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { manifestPath } from '../../src/backup/format/repository.js';
import { scrubPeriodMs, verifyAndMark } from '../../src/backup/retention/scrub.js';
import { withChosenState } from '../../src/cli/backup/choose-state.js';
import { decodeBackupHealth } from '../../src/overview/backup-report.js';
import { intervalMs, SimulatedSite } from './support/simulated-site.js';

describe('a damaged backup', () => {
  let site: SimulatedSite;
  let sound: Manifest;
  let damaged: Manifest;
  let packPath = '';

  async function create(): Promise<Manifest> {
    site.clock.jump(1000);
    site.put('key', 100);
    return (await site.takeBackup(site.repository, {})).manifest;
  }

  beforeEach(async () => {
    site = new SimulatedSite();
    [sound, damaged] = [await create(), await create()];
    packPath = `data/${damaged.packs[0]?.sha256}`;
  });

  const choose = (name?: string, at?: string): Promise<string> =>
    withChosenState(site.repository, { name, at }, ({ manifest }) => Promise.resolve(manifest.id));
  const chooseByTime = (): Promise<string> =>
    choose(undefined, new Date(damaged.takenMs).toISOString());

  const faults: Record<string, () => Promise<void>> = {
    'a lost file': () => site.store.remove(packPath),
    'wrong bytes that verify has found': () => {
      site.store.files.set(packPath, Buffer.alloc(damaged.packs[0]?.bytes ?? 0));
      return rejects(verifyAndMark(site.repository, damaged), /is damaged/);
    },
  };
  for (const [fault, inject] of Object.entries(faults)) {
    it(`D564: with ${fault} is read only by name, until it is repaired`, async () => {
      const intact = site.store.files.get(packPath) ?? Buffer.alloc(0);
      site.store.copy(manifestPath(damaged.id), manifestPath('kept'));
      await inject();
      expect(await chooseByTime()).to.equal(sound.id);
      expect(site.warnings[0]).to.contain(`skipping backup ${damaged.id}, because ${packPath}`);
      await rejects(choose(), new RegExp(`last good backup, ${sound.id}`));
      expect(await choose('kept')).to.equal(damaged.id);
      site.store.files.set(packPath, intact);
      await verifyAndMark(site.repository, damaged);
      expect(await choose()).to.equal(damaged.id);
    });

    it(`D564: with ${fault} is replaced at once, and reported until it is repaired`, async () => {
      const intact = site.store.files.get(packPath) ?? Buffer.alloc(0);
      await inject();
      for (let round = 0; round < 3; round++) {
        await site.start(9).runRound();
        expect(decodeBackupHealth(site.lastReport)).to.include({ damaged: 1, failure: '' });
        expect(site.lastReport.name > damaged.id).to.equal(true);
        site.clock.jump(intervalMs);
      }
      site.store.files.set(packPath, intact);
      await site.start(9).runRound();
      expect(site.lastReport.failure).to.equal('');
    });

    it(`D564: with ${fault} displaces no sound one, and leaves no file when it expires`, async () => {
      await inject();
      await create();
      expect((await pruneBackups(site.repository, 2)).backups).to.eql([]);
      await pruneBackups(site.repository, 1);
      expect(site.store.files.size).to.equal(2);
    });
  }

  it('is not reported as the last good one while new backups fail', async () => {
    await site.store.remove(packPath);
    site.takeBackup = () => Promise.reject(new Error('no cut'));
    await site.start().runRound();
    const lastGood = { name: sound.id, takenMs: sound.takenMs };
    expect(decodeBackupHealth(site.lastReport)).to.eql({ lastGood, damaged: 1, failure: 'no cut' });
  });

  it('is not the last good one if the cluster remembers its name from an earlier report', async () => {
    for (const [path] of site.listPacks()) await site.store.remove(path);
    site.takeBackup = () => Promise.reject(new Error('no cut'));
    await site.start().runRound();
    const health = decodeBackupHealth({ ...site.lastReport, name: sound.id });
    expect(health).to.eql({ lastGood: null, damaged: 2, failure: 'no cut' });
  });

  it('is not inferred from a refused read, although the next backup avoids that pack', async () => {
    const read = site.store.read.bind(site.store);
    site.store.read = (path, part) =>
      path === packPath ? Promise.reject(new Error('denied')) : read(path, part);
    site.clock.jump(scrubPeriodMs);
    await site.start().runRound();
    expect(site.lastReport.failure).to.equal('');
    expect(site.warnings.join()).to.contain('could not be checked: denied');
    await verifyAndMark(site.repository, await site.repository.read());
  });

  it('counts as repaired without the permission to delete', async () => {
    site.store.remove = () => Promise.reject(new Error('denied'));
    await site.repository.markDamaged(damaged.packs[0]?.sha256 ?? '');
    await verifyAndMark(site.repository, damaged);
    expect(await choose()).to.equal(damaged.id);
  });

  it('D564: is known and not shared once verify has found wrong totals', async () => {
    const wrong = { ...damaged, slots: damaged.slots.map((slot) => ({ ...slot, keys: 7 })) };
    await rejects(verifyAndMark(site.repository, wrong), /should have 7/);
    await pruneBackups(site.repository, 1);
    expect(await chooseByTime()).to.equal(sound.id);
    site.clock.jump(1000);
    expect((await site.takeBackup(site.repository, { since: 'latest' })).copied).to.have.length(1);
    await verifyAndMark(site.repository, damaged);
    expect(await chooseByTime()).to.equal(damaged.id);
  });

  it('is skipped if a manifest of 0.4.0 names it', async () => {
    const later = { ...(await create()), damagedBackups: [damaged.id] };
    site.store.files.set(manifestPath(later.id), Buffer.from(encodeManifest(later)));
    expect(await chooseByTime()).to.equal(sound.id);
  });

  it('with a bad sector does not fail the next incremental backup', async () => {
    const read = site.store.read.bind(site.store);
    const error = Object.assign(new Error('i/o error'), { code: 'EIO' });
    site.store.read = (path, part) =>
      path === packPath ? Promise.reject(error) : read(path, part);
    site.put('{key}other', 10);
    const { manifest } = await site.takeBackup(site.repository, { since: 'latest' });
    expect(await site.repository.assessBackups()).to.eql({
      lastGood: manifest,
      damaged: [damaged.id],
    });
  });
});
