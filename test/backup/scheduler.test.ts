import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import type { RecordBackupRequest } from '../../proto/messages.js';
import { encodeManifest } from '../../src/backup/format/manifest.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import {
  BackupScheduler,
  type ScheduledCluster,
  type SchedulerOptions,
} from '../../src/backup/scheduler.js';
import { chooseState } from '../../src/backup/points/choose-state.js';
import { scrubPeriodMs } from '../../src/backup/retention/scrub.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';
import { MemoryStore } from './support/memory-store.js';
import { WithoutPoints } from './support/without-points.js';

const hourMs = 3_600_000;
const startMs = Date.UTC(2026, 0, 1);
const slots = Array.from({ length: 40 }, (_, slot) => ({
  slot,
  chunks: [[createStringRecord(`key-${slot}`, 'value')]],
}));

/** A cluster whose data never changes, with its repository and a manual clock. Each slot gets its own pack. */
class Site extends WithoutPoints implements ScheduledCluster {
  readonly store = new MemoryStore();
  readonly repository = new BackupRepository(this.store, () => undefined);
  readonly reports: RecordBackupRequest[] = [];
  readonly signal = new AbortController().signal;
  identity = 'made/1';
  nowMs = startMs;
  packsScrubbed = 0;
  damagedShards: readonly number[] | undefined = [];

  takeBackup: ScheduledCluster['takeBackup'] = (repository, options) => {
    const cut = { ...createFakeCut(slots), identity: this.identity, takenMs: this.nowMs };
    return writeBackup(repository, cut, {
      ...options,
      sizes: { packBytesMax: 1, blockBytes: 1 },
      listDamagedShards: () => Promise.resolve(this.damagedShards),
    });
  };

  report(request: RecordBackupRequest): Promise<void> {
    this.reports.push(request);
    return Promise.resolve();
  }

  start(options: Partial<SchedulerOptions> = {}): BackupScheduler {
    return new BackupScheduler({
      intervalMs: hourMs,
      keep: 2,
      keepDaily: 0,
      signal: this.signal,
      withCluster: (run) => run(this),
      openRepository: () => Promise.resolve(this.repository),
      wallMs: () => this.nowMs,
      onScrubbed: ({ packsRead }) => (this.packsScrubbed += packsRead),
      onPruned: () => undefined,
      warn: () => undefined,
      ...options,
    });
  }

  /** Runs one round of a new process at each of these hours. */
  async runAt(hours: readonly number[], options?: Partial<SchedulerOptions>): Promise<void> {
    for (const hour of hours) {
      this.nowMs = startMs + hour * hourMs;
      await this.start(options).runRound();
    }
  }

  async listHours(): Promise<number[]> {
    const hours = [];
    for await (const backup of this.repository.readBackups())
      if (backup.kind !== 'unreadable') hours.unshift((backup.manifest.takenMs - startMs) / hourMs);
    return hours;
  }

  /** Truncates the newest manifest, and returns the name of its backup. */
  async damageNewestManifest(): Promise<string> {
    const { id } = await this.repository.read();
    this.store.files.set(`backups/${id}.json`, Buffer.from('{'));
    return id;
  }

  /** Copies the newest manifest, as an operator does to keep a backup permanently. */
  async copyNewestManifest(): Promise<void> {
    const text = encodeManifest(await this.repository.read());
    this.store.files.set('backups/kept.json', Buffer.from(text));
  }

  /** Makes a method of the store fail, and returns a function that repairs it. */
  breakStore(method: 'list' | 'read' | 'write' | 'remove'): () => void {
    this.store[method] = (): Promise<never> => Promise.reject(new Error('no\nroute'));
    return () => Reflect.deleteProperty(this.store, method);
  }
}

describe('the backup scheduler', () => {
  let site: Site;
  beforeEach(() => {
    site = new Site();
  });

  it('takes a backup only when the newest is older than the interval, also after a restart', async () => {
    await site.runAt([0, 0.5, 1, 1.9], { keep: 9 });
    expect(await site.listHours()).to.eql([0, 1]);
    expect(await site.start().runRound()).to.equal(0.1 * hourMs);
    const { id: name, takenMs } = await site.repository.read();
    expect(site.reports.at(-1)).to.eql({ name, takenMs, intervalMs: hourMs, failure: '' });
    expect(getEventListeners(site.signal, 'abort')).to.eql([]);
  });

  it('does not wait for a backup that has a time in the future', async () => {
    await site.runAt([1000, 0, 0.5]);
    expect(await site.listHours()).to.eql([1000, 0]);
  });

  it('D361: keeps the last backup of the last days that have one, however long ago they were', async () => {
    await site.runAt([0, 23, 24, 47, 48, 50, 2400, 2401, 2402], { keepDaily: 3 });
    expect(await site.listHours()).to.eql([47, 50, 2401, 2402]);
  });

  it('D361: lets neither a damaged nor an inconsistent backup displace a sound one', async () => {
    await site.runAt([0]);
    const cut = {
      ...createFakeCut(slots.slice(1)),
      identity: site.identity,
      takenMs: startMs + 24 * hourMs,
    };
    const { manifest } = await writeBackup(site.repository, cut);
    site.store.files.get(`data/${manifest.packs[0]?.sha256}`)?.fill(0, 0, 16);
    await writeBackup(site.repository, {
      ...createFakeCut([]),
      identity: site.identity,
      isConsistent: false,
      takenMs: startMs + hourMs,
    });
    await site.runAt([240, 241, 242], { keep: 1, keepDaily: 2 });
    expect(await site.listHours()).to.eql([0, 24, 242]);
  });

  it('D943: keeps its schedule, and the last good backup, while a shard has no intact replica', async () => {
    await site.runAt([0]);
    const good = await site.repository.read();
    site.damagedShards = [2];
    await site.runAt([1, 2, 2.5, 3], { keep: 2 });
    expect(await site.listHours()).to.eql([0, 2, 3]);
    expect(site.reports.at(-1)?.name).to.equal(good.id);
    expect(site.reports.at(-1)?.failure).to.include('damaged backups: 2');
    await rejects(chooseState(site.repository, {}), /shard 2 had no intact replica.*name it/);
    const manifest = await site.repository.read();
    expect(await chooseState(site.repository, { name: manifest.id })).to.eql({
      kind: 'backup',
      manifest,
    });
    const cut = { ...createFakeCut(slots), identity: site.identity };
    const { copied } = await writeBackup(site.repository, cut, { since: 'latest' });
    expect(copied, 'no damaged slot is inherited').to.have.length(slots.length);
  });

  it('D990: keeps the last good backup while the cluster cannot tell whether it is damaged', async () => {
    await site.runAt([0]);
    const good = await site.repository.read();
    site.damagedShards = undefined;
    await site.runAt([1, 2, 3], { keep: 2 });
    expect(await site.listHours()).to.eql([0, 2, 3]);
    expect(site.reports.at(-1)?.name).to.equal(good.id);
    await rejects(chooseState(site.repository, {}), /could not confirm.*name it/);
  });

  it('D361: prunes nothing before it has taken a backup', async () => {
    await site.runAt([0, 1]);
    await site.runAt([1.5], { keep: 1 });
    expect(await site.listHours()).to.eql([0, 1]);
  });

  for (const method of ['list', 'read', 'write'] as const)
    it(`D361: reports a location that fails to ${method}, backs off, deletes nothing, and recovers`, async () => {
      await site.runAt([0, 1]);
      const before = [...site.store.files.keys()];
      const repair = site.breakStore(method);
      site.nowMs += hourMs;
      site.reports.length = 0;
      const scheduler = site.start({ keep: 1 });
      const pauses = [];
      for (let round = 0; round < 10; round++) pauses.push((await scheduler.runRound()) / 1000);
      expect(pauses).to.eql([5, 10, 20, 40, 80, 160, 320, 640, 900, 900]);
      expect(site.reports.map(({ failure }) => failure)).to.eql([
        '',
        ...pauses.map(() => 'no route'),
      ]);
      expect([...site.store.files.keys()]).to.eql(before);
      repair();
      await scheduler.runRound();
      expect(await site.listHours()).to.eql([2]);
      expect(site.reports.at(-1)?.failure).to.equal('');
    });

  it('repeats a failed prune without taking another backup', async () => {
    await site.runAt([0, 1]);
    const repair = site.breakStore('remove');
    site.nowMs += hourMs;
    const scheduler = site.start();
    await scheduler.runRound();
    expect(site.reports.at(-1)).to.include({
      takenMs: site.nowMs,
      failure: 'old backups cannot be pruned: no route',
    });
    repair();
    await scheduler.runRound();
    expect(await site.listHours()).to.eql([1, 2]);
  });

  it('keeps taking backups beside a damaged manifest, and while the cluster accepts no report', async () => {
    await site.runAt([0]);
    site.store.files.set('backups/old.json', Buffer.from('{'));
    await site.runAt([1]);
    expect(site.reports.at(-1)?.failure).to.contain('manifest of backup old is damaged');
    site.report = () => Promise.reject(new Error('no quorum'));
    await site.runAt([2]);
    expect(await site.listHours()).to.eql([0, 1, 2]);
  });

  for (const intact of ['an older manifest', 'a copy', 'no other manifest'])
    it(`D410: takes a full backup after a damaged newest manifest beside ${intact}, and deletes nothing`, async () => {
      await site.runAt(intact === 'an older manifest' ? [0, 1] : [1]);
      if (intact === 'a copy') await site.copyNewestManifest();
      const damaged = await site.damageNewestManifest();
      const before = [...site.store.files.keys()];
      await site.runAt([1.5], { keep: 1 });
      const full = await site.repository.read();
      await verifyBackup(site.repository, full);
      expect(full.packs.filter(({ sha256 }) => before.includes(`data/${sha256}`))).to.eql([]);
      expect(site.reports.at(-1)?.name).to.equal(full.id);
      expect(site.reports.at(-1)?.failure).to.contain(`manifest of backup ${damaged} is damaged`);

      await site.runAt([2, 2.5], { keep: 1 });
      expect((await site.repository.read()).packs).to.have.deep.members(full.packs);
      expect([...site.store.files.keys()]).to.include.members(before);

      site.store.files.delete(`backups/${damaged}.json`);
      await site.runAt([3.5], { keep: 1 });
      expect(await site.repository.listCompleteBackups()).to.have.length(1);
      expect(site.reports.at(-1)?.failure).to.equal('');
    });

  for (const intact of ['an older manifest', 'a copy'])
    it(`D410: recognizes another cluster's repository by ${intact} if the newest is damaged`, async () => {
      await site.runAt(intact === 'a copy' ? [1] : [0, 1]);
      if (intact === 'a copy') await site.copyNewestManifest();
      await site.damageNewestManifest();
      const before = [...site.store.files.keys()];
      site.identity = 'made/2';
      await rejects(site.start().runRound(), { name: 'UsageError' });
      expect([...site.store.files.keys()]).to.eql(before);
    });

  it('stays on schedule while a damaged manifest makes every prune fail', async () => {
    await site.runAt([0]);
    await site.damageNewestManifest();
    const scheduler = site.start();
    for (let round = 0; round < 16; round++) site.nowMs += await scheduler.runRound();
    expect(await site.listHours()).to.eql([0, 1, 2]);
  });

  it('D220: stops at a new cluster with the same id, and tells it that it has no backup', async () => {
    const scheduler = site.start({ keep: 1 });
    await scheduler.runRound();
    const before = [...site.store.files.keys()];
    site.identity = 'made/2';
    await rejects(scheduler.runRound(), { name: 'UsageError' });
    expect(site.reports.at(-1)?.name).to.equal('');
    expect(site.reports.at(-1)?.failure).to.match(/'made\/1'.*'made\/2'/);
    expect([...site.store.files.keys()]).to.eql(before);
  });

  it('D362: reads each pack once a week, despite restarts, an outage and a manual backup', async () => {
    await site.runAt([0, 1, 2, 30, 84], { keep: 1 });
    expect(site.packsScrubbed).to.be.within(1, slots.length - 1);
    site.nowMs += 60 * hourMs;
    await site.takeBackup(site.repository, { since: 'latest' });
    await site.runAt([160, 168], { keep: 1 });
    expect(site.packsScrubbed).to.equal(slots.length);
  });

  for (const fault of ['wrong bytes', 'an I/O error'])
    it(`D362: takes a full backup after ${fault} in an unchanged pack, and reports the damage`, async () => {
      await site.runAt([0]);
      const first = await site.repository.read();
      const path = `data/${first.packs[0]?.sha256}`;
      const read = site.store.read.bind(site.store);
      if (fault === 'wrong bytes') site.store.files.get(path)?.fill(0, 0, 16);
      else
        site.store.read = (file, part) =>
          file === path
            ? Promise.reject(Object.assign(new Error('EIO'), { code: 'EIO' }))
            : read(file, part);
      await site.runAt([scrubPeriodMs / hourMs]);
      await rejects(verifyBackup(site.repository, first));
      await verifyBackup(site.repository, await site.repository.read());
      expect(site.reports.at(-1)?.failure).to.equal(
        `damaged backups: 1, the newest is ${first.id}`,
      );
    });
});
