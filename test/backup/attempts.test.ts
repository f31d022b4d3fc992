import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { mkdtemp, rm, utimes } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { attemptLeaseMs, BackupAttempt } from '../../src/backup/writing/attempt.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import {
  BackupRepository,
  inProgressMarkerPath,
  manifestPath,
  pendingMarkerPath,
} from '../../src/backup/format/repository.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { intervalMs, isPackPath, SimulatedSite } from './support/simulated-site.js';

describe('failed attempts of a backup', () => {
  let site: SimulatedSite;
  beforeEach(() => {
    site = new SimulatedSite();
    site.put('key', 10_000);
  });
  const create = (): Promise<unknown> => site.takeBackup(site.repository, {});
  const listFiles = (): readonly string[] => [...site.store.files.keys()];
  const kill = (): Promise<number> => site.runInterrupted(site.start(), isPackPath);

  for (const fault of ['a read', 'a range read', 'a listing'])
    it(`upload nothing to a location that gets ${fault} wrong`, async () => {
      const { store } = site;
      const read = store.read.bind(store);
      if (fault === 'a listing') store.list = () => Promise.resolve(new Map());
      else store.read = (path) => read(fault === 'a read' ? 'other' : path);
      await rejects(create(), new RegExp(`wrong result for ${fault} of the test file`));
      expect(listFiles()).to.eql([]);
      expect(site.clock.timersSet).to.equal(0);
    });

  it('D562: delete their own packs, and none that they share', async () => {
    await create();
    const before = listFiles();
    site.put('other', 100);
    const read = site.store.read.bind(site.store);
    site.store.read = (path, part) =>
      isPackPath(path) ? Promise.reject(new Error('denied')) : read(path, part);
    await rejects(site.takeBackup(site.repository, { since: 'latest' }), /denied/);
    expect(listFiles()).to.eql(before);
  });

  it('D562: keep their packs if only the reply to the manifest is lost', async () => {
    const write = site.store.write.bind(site.store);
    site.store.write = async (path, bytes) => {
      await write(path, bytes);
      if (path.endsWith('.json')) throw new Error('no reply');
    };
    await rejects(create(), /no reply/);
    await verifyBackup(site.repository, await site.repository.read());
  });

  it('D562: take the space of one after many outages, and do not delay the next backup', async () => {
    const scheduler = site.start();
    for (let n = 0; n < 10; n++) {
      await site.runInterrupted(scheduler, isPackPath);
      expect(site.listPacks()).to.have.length(1);
      site.clock.jump(5000);
    }
    await scheduler.runRound();
    expect(site.lastReport.failure).to.equal('');
    expect(listFiles()).to.have.length(2);
  });

  it('D562: take the space of one if the process is killed every three minutes', async () => {
    for (let n = 0; n < 20; n++) {
      await kill();
      expect(site.listPacks()).to.have.length(1);
      site.clock.jump(180_000);
    }
    expect(site.lastReport.failure).to.match(/waiting for backup .* 10 minutes/);
    await site.start().runRound();
    expect(site.lastReport.failure).to.equal('');
    expect(listFiles()).to.have.length(2);
  });

  it('are pruned without a complete backup, unless the location has unrelated files (D60)', async () => {
    await kill();
    const [name = ''] = (await site.repository.list()).begun;
    site.store.files.set(`${manifestPath(name)}.0123456789ab.part`, Buffer.from('{'));
    site.store.files.set('moved/a.json', Buffer.from('{}'));
    site.clock.jump(attemptLeaseMs);
    await rejects(pruneBackups(site.repository, 1), /has other files/);
    site.store.files.delete('moved/a.json');
    expect((await pruneBackups(site.repository, 1)).packs).to.equal(1);
    expect(listFiles()).to.eql([pendingMarkerPath(name)]);
  });

  it('D565: displace no backup with a manifest that they then withdraw', async () => {
    const { store, repository } = site;
    const { manifest } = await site.takeBackup(repository, {});
    const write = store.write.bind(store);
    store.write = async (path, bytes) => {
      if (!path.endsWith('.json')) return write(path, bytes);
      await store.remove(path.replace('.json', '.begun'));
      await write(path, bytes);
      await pruneBackups(repository, 1);
    };
    await rejects(create(), /killed/);
    expect(await repository.listCompleteBackups()).to.eql([manifest.id]);
    await verifyBackup(repository, manifest);
  });

  it('D566: lose only their own packs in a location whose manifests are missing', async () => {
    const { manifest } = await site.takeBackup(site.repository, {});
    await site.store.remove(manifestPath(manifest.id));
    expect((await pruneBackups(site.repository, 1)).packs).to.equal(0);
    for (let n = 0; n < 3; n++) {
      await kill();
      site.clock.jump(attemptLeaseMs);
    }
    expect((await pruneBackups(site.repository, 1)).packs).to.equal(1);
    await verifyBackup(site.repository, manifest);
  });

  it('do not delay the retry of a process that may not delete files', async () => {
    site.store.remove = () => Promise.reject(new Error('denied'));
    const scheduler = site.start();
    for (let n = 0; n < 2; n++) {
      await site.runInterrupted(scheduler, isPackPath);
      site.clock.jump(5000);
    }
    await scheduler.runRound();
    expect(await site.repository.listCompleteBackups()).to.have.length(1);
  });

  it('D563: are told from a backup that runs for days by its heartbeat', async () => {
    const { repository, clock } = site;
    await create();
    const attempt = new BackupAttempt(repository, await repository.beginBackup());
    clock.jump(9 * intervalMs);
    await clock.settle();
    expect((await pruneBackups(repository, 1)).running).to.equal(attempt.id);
    clock.stall(attemptLeaseMs);
    expect((await pruneBackups(repository, 1)).running).to.equal(undefined);
    await rejects(attempt.commit({ ...(await repository.read()), id: attempt.id }), /killed/);
    await attempt.end();
    expect(listFiles()).to.have.length(2);
  });

  it('D563: are told from a running backup by the clock of the directory if the machines disagree', async () => {
    const directory = await mkdtemp(join(tmpdir(), 'quorate-skew-'));
    try {
      const store = new DirectoryStore(directory);
      const repository = new BackupRepository(store, site.repository.warn, site.clock);
      const name = await repository.beginBackup();
      site.clock.jump(6 * attemptLeaseMs);
      expect((await pruneBackups(repository, 1)).running).to.equal(name);
      await utimes(join(directory, inProgressMarkerPath(name)), 1, 1);
      expect((await pruneBackups(repository, 1)).running).to.equal(undefined);
      expect(await store.list('backups')).to.have.property('size', 0);
    } finally {
      await rm(directory, { recursive: true });
    }
  });

  it('D563: keep their packs for a day if their marker is from 0.4.0, while backups go on', async () => {
    await kill();
    const [name = ''] = (await site.repository.list()).begun;
    site.store.files.set(inProgressMarkerPath(name), Buffer.alloc(0));
    for (const packs of [2, 2, 1]) {
      site.clock.jump(intervalMs);
      await site.start().runRound();
      expect(site.listPacks()).to.have.length(packs);
    }
  });
});
