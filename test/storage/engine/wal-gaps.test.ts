/** Opens the real engine on the files that a power failure can leave, with each WAL file cut by itself. */
import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { cpSync, existsSync, linkSync, mkdirSync, mkdtempSync, readdirSync } from 'node:fs';
import { chmodSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import rocksdb from 'rocksdb';
import { EngineLocked, RocksEngine } from '../../../storage/index.js';
import { toBindingOptions } from '../../../storage/rocks-options.js';
import { markWalGaps } from '../../../storage/wal-gaps.js';
import { waitUntil } from '../../api/client-port.js';
import { bytes, everything, list, put } from './engine-contract.js';
import { runWithoutRoot } from '../../support/users.js';

const blockBytes = 32 * 1024;
/** The bytes that a batch of this test takes in the WAL, besides its value. */
const batchOverheadBytes = 28;

interface WalFile {
  readonly name: string;
  readonly content: Buffer;
  /** The offsets at which the file's batches end. */
  readonly ends: readonly number[];
}

interface History {
  /** A copy of the directory from before the first write, so no flush has made a WAL file obsolete. */
  readonly start: string;
  /** The directory itself, after the engine has flushed the first two files and closed. */
  readonly end: string;
  readonly files: readonly [WalFile, WalFile, WalFile];
}

/** What is left of each file. Undefined means that the file is missing. */
type Remains = readonly (Buffer | undefined)[];

const open = (directory: string): Promise<RocksEngine> =>
  RocksEngine.open({ directory, memoryBytesMax: 8 << 20 });
const formatKey = (number: number): string => String(number).padStart(4, '0');
const listWals = (directory: string): string[] =>
  readdirSync(directory)
    .filter((name) => name.endsWith('.log'))
    .sort();
const readWals = (directory: string): Buffer[] =>
  listWals(directory).map((name) => readFileSync(join(directory, name)));
const keepBatches = ({ content, ends }: WalFile, count: number, moreBytes = 0): Buffer =>
  content.subarray(0, (ends[count - 1] ?? 0) + moreBytes);
const keepAll = ({ files }: History): Buffer[] => files.map(({ content }) => content);
const countAll = ({ files }: History): number => files.flatMap(({ ends }) => ends).length;

describe('RocksDB after a power failure', function () {
  this.timeout(120_000);
  let base = '';
  let directories = 0;
  /** Its only sync follows the first batch. */
  let unsynced: History;
  /** Every batch is synced, so each later file begins with the empty batch of a sync. */
  let synced: History;

  const nameDirectory = (): string => join(base, String(directories++));

  /** Writes numbered batches until the third WAL file has three of them. */
  async function record(isSynced: (number: number) => boolean): Promise<History> {
    const [start, end, links] = [nameDirectory(), nameDirectory(), nameDirectory()];
    // The copy is made of a closed database, because an open one deletes files in the background.
    await (await open(end)).close();
    cpSync(end, start, { recursive: true, filter: (path) => !path.endsWith('.log') });
    const engine = await open(end);
    await waitUntil('the first WAL file is deleted', () => listWals(end).length === 1);
    mkdirSync(links);
    const ends = new Map<string, number[]>();
    const findNewest = (): string => listWals(end).at(-1) ?? '';
    for (let number = 0; ([...ends.values()][2]?.length ?? 0) < 3; number++) {
      // Batches 1 to 4 leave 0, 1, 6 and 7 bytes of their blocks free. A header needs 7.
      const used = statSync(join(end, findNewest())).size;
      const sizes = [20_000, 2 * blockBytes - used - 7, blockBytes - 1, blockBytes - 6];
      const size = [...sizes, blockBytes - 7][number] ?? 50_000;
      const batch = engine.batch();
      batch.put(bytes(formatKey(number)), Buffer.alloc(size - batchOverheadBytes, 'v'));
      await engine.write(batch, { sync: false });
      engine.flushBuffer();
      const name = findNewest();
      // The link keeps the file when RocksDB deletes it.
      if (!ends.has(name)) linkSync(join(end, name), join(links, name));
      ends.set(name, [...(ends.get(name) ?? []), statSync(join(links, name)).size]);
      if (isSynced(number)) await engine.write(engine.batch(), { sync: true });
    }
    await waitUntil('the flush', () => listWals(end).length === 1);
    await engine.close();
    const files = [...ends].map(([name, offsets]): WalFile => {
      return { name, content: readFileSync(join(links, name)), ends: offsets };
    });
    return { start, end, files: files as [WalFile, WalFile, WalFile] };
  }

  function writeWals(directory: string, { files }: History, remains: Remains): void {
    for (const [index, { name }] of files.entries()) {
      const content = remains[index];
      if (content !== undefined) writeFileSync(join(directory, name), content);
    }
  }

  function crash(history: History, remains: Remains, from = history.start): string {
    const directory = nameDirectory();
    cpSync(from, directory, { recursive: true });
    writeWals(directory, history, remains);
    return directory;
  }

  /** Opens the directory, and expects exactly the first `count` batches. */
  async function expectPrefix(directory: string, count: number, what = ''): Promise<void> {
    const engine = await open(directory);
    const keys = await list(engine, { ...everything, keysOnly: true });
    await engine.close();
    const prefix = Array.from({ length: count }, (_, number) => `${formatKey(number)}=`);
    expect(keys, what).to.eql(prefix);
  }

  /** The oldest file keeps two batches, and the others are intact. */
  const cutOldest = (): Remains => keepAll(unsynced).with(0, keepBatches(unsynced.files[0], 2));

  before(async () => {
    base = mkdtempSync(join(tmpdir(), 'quorate-wal-gaps-'));
    unsynced = await record((number) => number === 0);
    synced = await record(() => true);
  });
  after(() => {
    rmSync(base, { recursive: true, force: true });
  });

  it('R84: keeps exactly the batches before the first lost one, however each file is cut', async () => {
    const listCuts = (file: WalFile): (Buffer | undefined)[] => [
      file.content,
      keepBatches(file, file.ends.length - 1),
      keepBatches(file, 2, 100),
    ];
    const [first, second, third] = unsynced.files;
    for (const a of listCuts(first))
      for (const b of [...listCuts(second), Buffer.alloc(0), undefined])
        for (const c of [...listCuts(third), Buffer.alloc(0)]) {
          const sizes = [a, b, c].map((content) => content?.length ?? 0);
          const lost = unsynced.files
            .flatMap(({ ends }, index) => ends.map((end) => end > (sizes[index] ?? 0)))
            .indexOf(true);
          const count = lost === -1 ? countAll(unsynced) : lost;
          await expectPrefix(crash(unsynced, [a, b, c]), count, `sizes ${sizes.join(', ')}`);
        }
  });

  it('R84: finds the gap near the end of a block, inside a header, and behind a tail of zeros', async () => {
    const [first] = unsynced.files;
    const freeBytes = first.ends
      .slice(1, 5)
      .map((end) => (blockBytes - (end % blockBytes)) % blockBytes);
    expect(freeBytes).to.eql([0, 1, 6, 7]);
    for (let count = 1; count <= 5; count++) {
      const kept = keepBatches(first, count);
      const zeroFilled = Buffer.concat([kept], first.content.length);
      for (const cut of [
        kept,
        keepBatches(first, count, 1),
        keepBatches(first, count, 7),
        zeroFilled,
      ]) {
        const directory = crash(unsynced, keepAll(unsynced).with(0, cut));
        await expectPrefix(directory, count, `${count} batches in ${cut.length} bytes`);
      }
    }
  });

  it('R84: drops the newer files if the oldest one has lost all its batches', async () => {
    await expectPrefix(crash(unsynced, keepAll(unsynced).with(0, Buffer.alloc(0))), 0);
  });

  it('R84: stops at a block of zeros inside a file, also in the newest one', async () => {
    const holed = Buffer.from(unsynced.files[0].content).fill(0, 2 * blockBytes, 3 * blockBytes);
    await expectPrefix(crash(unsynced, [holed]), 2);
    await expectPrefix(crash(unsynced, keepAll(unsynced).with(0, holed)), 2);
  });

  it('R84: keeps the synced batches of all files, also if the older files are obsolete', async () => {
    const [first, second] = synced.files;
    expect(second.content.readUInt16LE(4), 'the length of an empty batch').to.equal(12);
    await expectPrefix(crash(synced, keepAll(synced)), countAll(synced));
    const obsolete = [keepBatches(first, 2), Buffer.alloc(0)];
    await expectPrefix(crash(synced, obsolete, synced.end), countAll(synced));
  });

  it('R84: recovers the same batches after a crash during or after the marking', async () => {
    const holed = Buffer.from(unsynced.files[0].content).fill(0, 2 * blockBytes, 3 * blockBytes);
    for (const [history, remains, count] of [
      [unsynced, cutOldest(), 2],
      [unsynced, keepAll(unsynced).with(0, holed), 2],
      [synced, keepAll(synced), countAll(synced)],
    ] as const) {
      const directory = crash(history, remains);
      await markWalGaps(directory, () => Promise.resolve());
      const marked = readWals(directory);
      await markWalGaps(directory, () => Promise.resolve());
      expect(Buffer.concat(readWals(directory)).equals(Buffer.concat(marked))).to.equal(true);
      await expectPrefix(crash(history, [marked[0], ...remains.slice(1)]), count);
      // An earlier release opens the database without marking anything.
      const db = new rocksdb.RocksLevel(
        directory,
        toBindingOptions({ directory, memoryBytesMax: 8 << 20 }),
      );
      await db.open();
      await db.close();
      await expectPrefix(directory, count);
    }
  });

  it('R84: does not bring the dropped files back if a second failure undoes their deletion', async () => {
    const directory = crash(unsynced, cutOldest());
    const engine = await open(directory);
    await put(engine, { [formatKey(2)]: 'new' }, true);
    await engine.close();
    writeWals(directory, unsynced, cutOldest());
    await expectPrefix(directory, 3);
  });

  it('R84: recovers the same batches if a second failure interrupts the recovery', async () => {
    const recovered = crash(unsynced, cutOldest());
    await (await open(recovered)).close();
    // The recovery has begun its own WAL file, but has not recorded its result in the manifest.
    const directory = crash(unsynced, cutOldest());
    const name = listWals(recovered).at(-1) ?? '';
    expect(existsSync(join(directory, name))).to.equal(false);
    cpSync(join(recovered, name), join(directory, name));
    await expectPrefix(directory, 2);
  });

  it('accepts a read-only WAL file that sudo has left behind, as a user who is not root', async function () {
    const directory = crash(synced, keepAll(synced));
    await (await open(directory)).close();
    const [name = '', ...others] = listWals(directory);
    expect(others).to.deep.equal([]);
    chmodSync(base, 0o755);
    chmodSync(join(directory, name), 0o444);
    await runWithoutRoot(this, () => markWalGaps(directory, () => Promise.resolve()));
    await expectPrefix(directory, countAll(synced));
  });

  it('R85: leaves the files and the lock of an open engine alone, in this process and in another', async () => {
    const directory = nameDirectory();
    const engine = await open(directory);
    try {
      for (let number = 0; listWals(directory).length < 2; number++)
        await put(engine, { [formatKey(number)]: 'v'.repeat(100_000) }, true);
      const before = Buffer.concat(readWals(directory));
      await rejects(open(directory), EngineLocked);
      const program = join(import.meta.dirname, 'damaged-reader.js');
      const other = spawnSync(process.execPath, [program, directory], { encoding: 'utf8' });
      expect(other.stderr).to.contain('is in use by another process');
      expect(Buffer.concat(readWals(directory)).equals(before)).to.equal(true);
    } finally {
      await engine.close();
    }
  });

  it('R85: leaves alone the files of a node that starts just after the check of the lock', async () => {
    const directory = crash(synced, keepAll(synced));
    let engine: RocksEngine | undefined;
    let before = Buffer.alloc(0);
    await markWalGaps(directory, async () => {
      engine = await open(directory);
      for (let number = 0; number < 10; number++)
        await put(engine, { [formatKey(number)]: 'v'.repeat(100_000) }, true);
      await waitUntil('the old files are deleted', () => listWals(directory).length === 2);
      before = Buffer.concat(readWals(directory));
    });
    const after = Buffer.concat(readWals(directory));
    await engine?.close();
    expect(after.equals(before)).to.equal(true);
  });
});
