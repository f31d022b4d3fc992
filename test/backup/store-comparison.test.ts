/** Compares the backup stores on random calls, and runs backups on a store whose failed calls may take effect. */
import { expect } from 'chai';
import fc from 'fast-check';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join, relative } from 'node:path';
import { mock } from 'node:test';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { S3Store } from '../../src/backup/stores/s3-store.js';
import { DirectoryStore, type BackupStore } from '../../src/backup/stores/store.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { SimRandom } from '../sim/random.js';
import { cases, chooseSize } from '../support/cases.js';
import { BucketServer } from './support/bucket-server.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';
import { InjectedStoreFailure, MemoryStore } from './support/memory-store.js';

const anyStep = fc.record({
  kind: fc.constantFrom('write', 'write', 'create', 'create', 'read', 'readPart', 'remove', 'list'),
  directory: fc.constantFrom('', 'data', 'data'),
  name: fc.constantFrom('a', 'a.b', 'a b+c', "<&'>", '%41', 'é'),
  bytes: fc.uint8Array({ maxLength: 30 }),
  part: fc.record({ from: fc.nat(12), length: fc.nat(12) }),
});
type Step = typeof anyStep extends fc.Arbitrary<infer T> ? T : never;

async function runStep(
  store: BackupStore,
  { kind, directory, name, bytes, part }: Step,
): Promise<unknown> {
  const path = directory === '' ? name : `${directory}/${name}`;
  switch (kind) {
    case 'write':
    case 'create':
      return store[kind](path, bytes);
    case 'read':
    case 'readPart':
      return (await store.read(path, kind === 'read' ? undefined : part))?.toString('hex');
    case 'remove':
      return store.remove(path);
    case 'list': {
      const entries = [...(await store.list(directory))];
      return Object.fromEntries(entries.map(([each, size]) => [each, each.endsWith('/') || size]));
    }
  }
}

describe('D544: the backup stores', function () {
  this.timeout(120_000);
  const server = new BucketServer();
  let [base, service, runs] = ['', '', 0];

  before(async () => {
    base = fs.mkdtempSync(join(tmpdir(), 'quorate-stores-'));
    service = await server.start();
  });

  after(() => {
    server.close();
    fs.rmSync(base, { recursive: true });
  });

  afterEach(() => {
    mock.restoreAll();
    syncBuiltinESMExports();
  });

  it('give the same results in a directory, in a bucket and in memory', () =>
    fc.assert(
      fc.asyncProperty(
        fc.nat(),
        fc.array(anyStep, { maxLength: 30, size: 'max' }),
        async (seed, steps) => {
          const environment = {
            AWS_ACCESS_KEY_ID: 'id',
            AWS_SECRET_ACCESS_KEY: 'secret',
            AWS_ENDPOINT_URL: service,
          };
          const retries = {
            monotonicMs: () => 0,
            pause: () => Promise.resolve(),
            warn: () => undefined,
          };
          const real = new DirectoryStore(join(base, String(++runs)));
          const others = [
            new S3Store(`s3://bucket/${runs}`, environment, retries),
            new MemoryStore(seed),
          ];
          // Only a file system lists an empty directory, so this one always has a file.
          for (const store of [real, ...others]) await store.write('data/kept', Buffer.alloc(1));
          for (const step of steps) {
            const expected = await runStep(real, step);
            for (const store of others)
              expect(await runStep(store, step), store.name).to.deep.equal(expected);
          }
        },
      ),
      { numRuns: cases(chooseSize({ small: 20, full: 50 })) },
    ));

  it('hold only restorable backups, and lose no latest one, if failed calls may take effect', async () => {
    let failures = 0;
    for (let seed = 1; seed <= cases(100); seed++) {
      const [store, random] = [new MemoryStore(seed), new SimRandom(seed)];
      const repository = new BackupRepository(store, () => undefined);
      let latest = '';
      for (let change = 1; change <= 6; change++) {
        const slots = [0, 1, 2].map((slot) => {
          const last = slot === 0 ? 1 : change;
          return {
            slot,
            change: last,
            chunks: [[createStringRecord(`key-${slot}`, `value-${last}`, last)]],
          };
        });
        const since = latest !== '' && random.chance(0.7) ? 'latest' : undefined;
        store.failureShare = 0.04;
        try {
          const sizes = { packBytesMax: 1, blockBytes: 100 };
          latest = (await writeBackup(repository, createFakeCut(slots), { since, sizes })).manifest
            .id;
          await pruneBackups(repository, random.integer(1, 2));
        } catch (error) {
          if (!(error instanceof InjectedStoreFailure)) throw error;
          failures++;
        }
        store.failureShare = 0;
        const names = await repository.listCompleteBackups();
        expect((names.at(-1) ?? '') >= latest, `seed ${seed}`).to.equal(true);
        for (const name of names) await verifyBackup(repository, await repository.read(name));
      }
    }
    expect(failures).to.be.above(0);
  });

  /** Lets a test change the file handles that the directory store opens. */
  function onOpen(change: (file: fs.promises.FileHandle, path: string) => void): void {
    const { open } = fs.promises;
    mock.method(fs.promises, 'open', async (...args: Parameters<typeof open>) => {
      const file = await open(...args);
      change(file, String(args[0]));
      return file;
    });
    syncBuiltinESMExports();
  }

  it('read a whole range from a directory whose file system returns short reads', async () => {
    const store = new DirectoryStore(join(base, 'short'));
    await store.write('file', Buffer.from('0123456789'));
    onOpen((file) => {
      const read = file.read.bind(file);
      mock.method(
        file,
        'read',
        (buffer: Buffer, offset: number, length: number, position: number) =>
          read(buffer, offset, Math.min(length, 3), position),
      );
    });
    expect(String(await store.read('file', { from: 1, length: 8 }))).to.equal('12345678');
    expect(String(await store.read('file', { from: 5, length: 8 }))).to.equal('56789');
  });

  it('sync the directories that a write creates, and the directory of a removed file', async () => {
    const synced: string[] = [];
    onOpen((file, path) => {
      const sync = file.sync.bind(file);
      file.sync = () => {
        synced.push(relative(base, path));
        return sync();
      };
    });
    const store = new DirectoryStore(join(base, 'new'));
    await store.write('backups/file', Buffer.alloc(1));
    expect(synced.splice(0)).to.include.members(['', 'new', 'new/backups']);
    await store.remove('backups/file');
    expect(synced).to.deep.equal(['new/backups']);
  });
});
