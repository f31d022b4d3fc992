import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync, statSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import {
  BackupRepository,
  manifestPath,
  inProgressMarkerPath,
} from '../../src/backup/format/repository.js';
import { encodeManifest, type Manifest } from '../../src/backup/format/manifest.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { openRepository } from '../../src/cli/backup/repository-commands.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';
import { MemoryStore } from './support/memory-store.js';

const cut = createFakeCut([{ slot: 15_495, chunks: [[createStringRecord('a', '1')]] }]);
const packPath = ({ packs }: Manifest): string => `data/${packs[0]?.sha256 ?? ''}`;

describe('a backup directory', () => {
  let store: MemoryStore;
  let repository: BackupRepository;
  let warnings: string[];
  const create = async (): Promise<Manifest> => (await writeBackup(repository, cut)).manifest;
  const paths = (): readonly string[] => [...store.files.keys()].sort();
  const pathsOf = (backup: Manifest): readonly string[] => [
    manifestPath(backup.id),
    packPath(backup),
  ];
  beforeEach(() => {
    [store, warnings] = [new MemoryStore(), []];
    repository = new BackupRepository(store, (line) => warnings.push(line));
  });

  it("keeps unrelated files when it is pruned, and loses only Quorate's own leftovers (D60)", async () => {
    const [old, latest] = [await create(), await create()];
    const others = [
      'data/customers.csv',
      'data/2026/orders.csv',
      `data/${'a'.repeat(64)}`,
      'data/film.0123456789ab.part',
      'backups/job.begun',
      'backups/2026/list.json',
    ];
    for (const path of others) await store.write(path, Buffer.alloc(100, 'x'));
    store.copy(packPath(old), `data/${'b'.repeat(64)}`);
    await store.write(`data/${'c'.repeat(64)}.0123456789ab.part`, Buffer.alloc(1));
    await store.write(inProgressMarkerPath('20200101-000000-000-abcdef'), Buffer.alloc(0));
    expect(await pruneBackups(repository, 1)).to.deep.equal({
      backups: [old.id],
      packs: 3,
      running: undefined,
    });
    expect(paths()).to.have.members([...others, ...pathsOf(latest)]);
  });

  for (const other of ['notes.txt', 'data/customers.csv', 'data/2026/a.csv', 'backups/db.json'])
    it(`rejects a first backup if it contains ${other}`, async () => {
      await store.write(other, Buffer.alloc(1));
      await rejects(create(), /has other files and no backups/);
      expect(paths()).to.deep.equal([other]);
    });

  it('accepts a first backup if the directory contains only the data files of a failed backup', async () => {
    await store.remove(manifestPath((await create()).id));
    expect((await create()).id).to.equal((await repository.read()).id);
  });

  for (const name of ['before-upgrade', '00-kept', '20991231-000000-000-abcdef'])
    it(`keeps a manifest that was copied to ${name}, and never treats it as the latest backup (D61)`, async () => {
      const old = await create();
      store.copy(manifestPath(old.id), manifestPath(name));
      const latest = await create();
      store.copy(manifestPath(old.id), manifestPath('21001231-000000-000-abcdef'));
      expect((await repository.read()).id).to.equal(latest.id);
      expect((await pruneBackups(repository, 1)).backups).to.deep.equal([old.id]);
      await verifyBackup(repository, await repository.read(name));
      await verifyBackup(repository, await repository.read(latest.id));
    });

  it('treats a new backup as the latest even if the previous one came from a fast clock (D61)', async () => {
    const ahead = { ...(await create()), id: '20991231-235959-999-ffffff' };
    await store.write(manifestPath(ahead.id), Buffer.from(encodeManifest(ahead)));
    const latest = await create();
    expect(warnings.join()).to.match(/ahead of this machine's clock/);
    await pruneBackups(repository, 1);
    expect(paths()).to.deep.equal(pathsOf(latest));
  });

  it('is not pruned unless every manifest can be read (D60)', async () => {
    const [, kept] = [await create(), await create(), await create()];
    await store.write(manifestPath(kept.id), Buffer.from('{'));
    const before = paths();
    await rejects(pruneBackups(repository, 2), /manifest of backup \S+ is damaged/);
    expect(paths()).to.deep.equal(before);
  });

  it('keeps older backups during a prune if the latest backup lacks a data file (D60)', async () => {
    const [old, latest] = [await create(), await create()];
    await store.write(packPath(latest), Buffer.alloc(30));
    await rejects(pruneBackups(repository, 1), /is missing or incomplete/);
    await store.remove(packPath(latest));
    await rejects(pruneBackups(repository, 1), /is missing or incomplete/);
    expect(paths()).to.include.members(pathsOf(old));
  });

  for (const wrong of [1, 2, 3, 4])
    it(`keeps a backup's data files during a prune even if directory listing number ${wrong} omits its manifest (D60)`, async () => {
      const [, , latest] = [await create(), await create(), await create()];
      const list = store.list.bind(store);
      let listings = 0;
      store.list = async (directory) => {
        const found = new Map(await list(directory));
        // The repository asks the store twice for each listing, and both replies are wrong here.
        if (directory === 'backups' && Math.ceil(++listings / 2) === wrong)
          found.delete(`${latest.id}.json`);
        return found;
      };
      const pruning = pruneBackups(repository, 1);
      await (wrong <= 2 ? pruning : rejects(pruning, /has stopped listing backup/));
      expect(listings).to.be.at.least(2 * wrong);
      await verifyBackup(repository, await repository.read(latest.id));
    });

  it('accepts backups from credentials without delete permission, and can be pruned with other credentials', async () => {
    const remove = store.remove.bind(store);
    store.remove = () => Promise.reject(new Error('403 AccessDenied'));
    const [old, latest] = [await create(), await create()];
    expect(warnings.at(-1)).to.match(/\.begun stays .*: 403 AccessDenied/);
    store.remove = remove;
    expect(await pruneBackups(repository, 1)).to.deep.equal({
      backups: [old.id],
      // The test files of both backups are deleted too.
      packs: 3,
      running: undefined,
    });
    expect(paths()).to.have.members([...pathsOf(latest), inProgressMarkerPath(latest.id)]);
  });

  it('contains no leftover file after a backup is aborted while waiting for a node', async () => {
    const controller = new AbortController();
    const sources = cut.sources.map(({ metadata }) => ({
      metadata,
      readChunks: async function* (): AsyncGenerator<Uint8Array> {
        controller.abort(new Error('stopped'));
        yield await new Promise<Uint8Array>(() => undefined);
      },
    }));
    await rejects(
      writeBackup(repository, { ...cut, sources }, { signal: controller.signal }),
      /stopped/,
    );
    expect(paths()).to.deep.equal([]);
  });

  for (const name of ['gs://bucket/x', 'S3://bucket', 's3:/bucket', 'https://host/x', ''])
    it(`rejects the invalid location '${name}'`, () =>
      rejects(openRepository(name), /neither a directory nor s3:/));

  describe('on a local disk', () => {
    let directory = '';
    beforeEach(() => {
      directory = mkdtempSync(join(tmpdir(), 'quorate-backup-'));
      repository = new BackupRepository(new DirectoryStore(join(directory, 'new')));
    });
    afterEach(() => {
      rmSync(directory, { recursive: true });
    });

    it('can be read only by its owner', async () => {
      await create();
      const names = readdirSync(directory, { recursive: true, encoding: 'utf8' });
      const modes = names.map((name) => statSync(join(directory, name)).mode & 0o077);
      expect(modes).to.deep.equal([0, 0, 0, 0, 0]);
    });

    it('is not pruned while a manifest is a link to a missing file (D60)', async () => {
      const ids = [(await create()).id, (await create()).id];
      symlinkSync(join(directory, 'unmounted'), join(repository.store.name, manifestPath('kept')));
      await rejects(
        pruneBackups(repository, 1),
        /lists backups\/kept.json, but the file cannot be found/,
      );
      expect(await repository.listCompleteBackups()).to.deep.equal(ids);
    });
  });
});
