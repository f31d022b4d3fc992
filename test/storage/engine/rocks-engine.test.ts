import { expect } from 'chai';
import { spawn, type ChildProcess } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { closeSync, mkdtempSync, openSync, readdirSync, readSync, rmSync, statSync } from 'node:fs';
import { truncateSync, writeFileSync, writeSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { EngineFailure, EngineLocked, MemoryEngine, RocksEngine } from '../../../storage/index.js';
import { bytes, engineContract, everything, get, list, put } from './engine-contract.js';

const memoryBytesMax = 16 << 20;
const extension = import.meta.filename.endsWith('.ts') ? 'ts' : 'js';

function child(program: string, directory: string): ChildProcess {
  const file = join(import.meta.dirname, `${program}.${extension}`);
  return spawn(process.execPath, [...process.execArgv, file, directory]);
}

async function endOf(
  process: ChildProcess,
): Promise<{ readonly code: number | null; readonly out: string; readonly err: string }> {
  let [out, err] = ['', ''];
  process.stdout?.on('data', (piece: Buffer) => (out += piece.toString()));
  process.stderr?.on('data', (piece: Buffer) => (err += piece.toString()));
  const [code] = (await once(process, 'close')) as [number | null];
  return { code, out, err };
}

/** Lists the files of a directory with the given suffix, oldest first. */
function files(directory: string, ending: string): readonly string[] {
  return readdirSync(directory)
    .filter((name) => name.endsWith(ending))
    .sort()
    .map((name) => join(directory, name));
}

/** Corrupts a file by flipping one bit every `every` bytes. */
function damage(path: string, every: number): void {
  const file = openSync(path, 'r+');
  const byte = Buffer.alloc(1);
  for (let at = every; at < statSync(path).size; at += every) {
    readSync(file, byte, 0, 1, at);
    byte[0] = (byte[0] ?? 0) ^ 0x10;
    writeSync(file, byte, 0, 1, at);
  }
  closeSync(file);
}

async function filled(directory: string): Promise<void> {
  const engine = await RocksEngine.open({ directory, memoryBytesMax: 8 << 20 });
  for (let i = 0; i < 20_000; i += 500) {
    const batch = engine.batch();
    for (let n = i; n < i + 500; n++) batch.put(bytes(`k${n}`), Buffer.alloc(1000, n % 251));
    await engine.write(batch, { sync: false });
  }
  await engine.close();
}

describe('the storage engine on RocksDB', function () {
  this.timeout(600_000);
  let base = '';
  let opened = 0;
  const directory = (): string => join(base, `engine-${opened++}`);
  const open = (path = directory()): Promise<RocksEngine> =>
    RocksEngine.open({ directory: path, memoryBytesMax });

  before(() => {
    base = mkdtempSync(join(tmpdir(), 'quorate-engine-'));
  });
  after(() => {
    rmSync(base, { recursive: true, force: true });
  });

  engineContract(() => open());

  describe('with an empty write buffer', () => {
    engineContract(async () => {
      const engine = await open();
      const write = engine.write.bind(engine);
      const noKeys = { start: bytes('a'), end: bytes('a') };
      // Opening a scan passes the buffered writes to RocksDB.
      engine.write = async (batch, options) => {
        await Promise.all([write(batch, options), engine.openScan(noKeys)]);
      };
      return engine;
    });
  });

  it('counts the records that it writes and the iterators that it opens', async () => {
    const engine = await open();
    const batch = engine.batch();
    batch.put(bytes('a'), bytes('1'));
    batch.delete(bytes('b'));
    await engine.write(batch, { sync: false });
    await engine.iterate({ ...everything, pageBytesMax: 1 }).close();
    const statistics = engine.statistics();
    await engine.close();
    expect(statistics).to.include({ 'records-written': 2, 'iterators-opened': 1 });
  });

  it('keeps all writes across a restart, synced or not', async () => {
    const path = directory();
    const engine = await open(path);
    await put(engine, { a: '1' }, true);
    await put(engine, { b: '2' });
    await engine.close();
    const again = await open(path);
    expect(await list(again)).to.deep.equal(['a=1', 'b=2']);
    await again.close();
  });

  it('R40, D14: keeps all synced batches after kill -9, and recovers only whole batches in order', async () => {
    const path = directory();
    for (let round = 0; round < 3; round++) {
      const writer = child('killed-writer', path);
      let synced = -1;
      let out = '';
      writer.stdout?.on('data', (piece: Buffer) => {
        out += piece.toString();
        synced = Number(/synced (\d+)\n[^\n]*$/.exec(out)?.[1] ?? -1);
        if (synced >= 300 * (round + 1)) writer.kill('SIGKILL');
      });
      await once(writer, 'close');
      const engine = await open(path);
      const last = Number(await get(engine, 'last'));
      expect(last).to.be.at.least(synced);
      const range = { start: bytes('data-'), end: bytes('data.') };
      const keys = await list(engine, { ...range, keysOnly: true });
      expect(keys.length).to.equal(last + 1);
      expect(keys[keys.length - 1]).to.equal(`data-${String(last).padStart(9, '0')}=`);
      await engine.clear(everything);
      await engine.close();
    }
  });

  it('recovers a prefix of the writes after a power failure has torn its WAL', async () => {
    const path = directory();
    const writer = child('killed-writer', path);
    await new Promise<void>((resolve) => {
      let out = '';
      writer.stdout?.on('data', (piece: Buffer) => {
        out += piece.toString();
        if (out.includes('synced 500\n')) resolve();
      });
    });
    writer.kill('SIGKILL');
    await once(writer, 'close');
    const [log = ''] = files(path, '.log');
    truncateSync(log, Math.floor(statSync(log).size / 2));
    const engine = await open(path);
    const last = Number(await get(engine, 'last'));
    const keys = await list(engine, { start: bytes('data-'), end: bytes('data.'), keysOnly: true });
    // Data and applied index of a batch were kept or lost together.
    expect(keys.length).to.equal(last + 1);
    expect(last).to.be.within(100, 499);
    await engine.close();
  });

  it('answers no read from the bytes of a corrupt file', async () => {
    const path = directory();
    await filled(path);
    for (const file of files(path, '.sst')) damage(file, 2000);
    const { code, out, err } = await endOf(child('damaged-reader', path));
    expect(out).to.equal('');
    expect(code).to.not.equal(0);
    expect(err).to.match(/StateDamaged.*(orruption|checksum)/);
  });

  it('fails to open a directory that another process has locked, with an error that names the directory and the fix', async () => {
    const path = directory();
    const engine = await open(path);
    const error = await open(path).catch((reason: unknown) => reason);
    expect(error).to.be.instanceOf(EngineLocked);
    expect(String(error)).to.contain(path);
    expect(String(error)).to.match(/in use by another process.*--data-directory/);
    await engine.close();
    await (await open(path)).close();
  });

  it('fails to open a path that is not a directory, with an error that names the path', async () => {
    const path = directory();
    writeFileSync(path, 'a file');
    const error = await open(path).catch((reason: unknown) => reason);
    expect(error).to.be.instanceOf(EngineFailure);
    expect(String(error)).to.contain(path);
  });

  it('rejects a write batch that another engine created', async () => {
    const engine = await open();
    const foreign = { put: () => undefined, delete: () => undefined, length: 0, bytes: 0 };
    const error = await engine.write(foreign, { sync: false }).catch((reason: unknown) => reason);
    expect(String(error)).to.match(/another engine/);
    await engine.close();
  });

  it('R45: rejects every read and write after a failed write', async () => {
    const engine = await open();
    await put(engine, { a: '1' });
    const foreign = { put: () => undefined, delete: () => undefined, length: 0, bytes: 0 };
    const attempts = [
      () => engine.write(foreign, { sync: false }),
      () => put(engine, { a: '2' }),
      () => get(engine, 'a'),
      () => engine.clear(everything),
    ];
    for (const act of attempts) {
      const error = await act().then(
        () => 'was carried out',
        (reason: unknown) => reason,
      );
      expect(error).to.be.instanceOf(EngineFailure);
    }
    await engine.close();
  });

  it('uses at most about twice its configured memory while 200 MB are written', async () => {
    const engine = await open();
    for (let i = 0; i < 200; i++) {
      const batch = engine.batch();
      for (let n = 0; n < 1000; n++) batch.put(bytes(`k${i}-${n}`), Buffer.alloc(1000, n % 251));
      await engine.write(batch, { sync: false });
      if (i % 20 === 0) await list(engine, { pageBytesMax: 1 << 20, keysOnly: true });
    }
    const statistics = engine.statistics();
    const used =
      (statistics['cur-size-all-mem-tables'] ?? NaN) + (statistics['block-cache-usage'] ?? NaN);
    expect(used).to.be.below(2 * memoryBytesMax);
    // Indexes and filters are outside the block cache, and take less than 5 MiB per GiB.
    expect(statistics['estimate-table-readers-mem']).to.be.within(200_000, 1_000_000);
    await engine.close();
  });

  for (const hasRoom of [false, true])
    it(`frees the disk space of deleted data on request, without further writes (disk ${hasRoom ? 'with room' : 'nearly full'})`, async () => {
      const engine = await open();
      const tableBytes = (): number => engine.statistics()['total-sst-files-size'] ?? NaN;
      const keys = Array.from({ length: 30 }, (_, n) => bytes(`k${n}`));
      for (const key of keys) {
        const batch = engine.batch();
        batch.put(key, randomBytes(1 << 20));
        await engine.write(batch, { sync: false });
      }
      const batch = engine.batch();
      for (const key of keys) batch.delete(key);
      await engine.write(batch, { sync: false });
      expect(tableBytes()).to.be.above(20 * 2 ** 20);
      const pause = (): Promise<void> => new Promise((resolve) => setTimeout(resolve, 5));
      await engine.reclaimSpace(pause, { hasRoom });
      for (let wait = 0; tableBytes() > 2 ** 20 && wait < 4000; wait++) await pause();
      expect(tableBytes()).to.be.at.most(2 ** 20);
      expect(await list(engine)).to.deep.equal([]);
      await engine.close();
    });

  // The base level holds 5.3 MiB here. A range delete of less than that starts no compaction by its
  // size, and one of far more must pass through several levels.
  for (const mib of [3, 20])
    it(`frees the disk space of a range delete of ${mib} MiB while level 0 is empty`, async () => {
      const engine = await open();
      const read = (name: string): number => engine.statistics()[name] ?? NaN;
      const pause = (): Promise<void> => new Promise((resolve) => setTimeout(resolve, 5));
      const waitUntilZero = async (measure: () => number): Promise<void> => {
        for (let wait = 0; measure() > 0 && wait < 2000; wait++) await pause();
        expect(measure()).to.equal(0);
      };
      const countTableMiB = (): number => Math.floor(read('total-sst-files-size') / 2 ** 20);
      // Overwrite the keys until compaction has moved all of them out of level 0.
      for (let n = 0; countTableMiB() < mib || read('num-files-at-level0') > 0; n++) {
        const batch = engine.batch();
        batch.put(bytes(`k${(n * 7) % (4 * mib)}`), randomBytes(2 ** 18));
        await engine.write(batch, { sync: false });
        engine.flushBuffer();
        await waitUntilZero(() => Math.floor(read('num-immutable-mem-table') / 2));
        await waitUntilZero(() => read('compaction-pending') + read('num-running-compactions'));
      }
      await engine.clear({ start: bytes('k'), end: bytes('l') });
      await engine.reclaimSpace(pause, { hasRoom: true });
      await waitUntilZero(countTableMiB);
      await engine.close();
    });

  it("keeps a block cache when the configured size exceeds the binding's 32-bit limit", async () => {
    const engine = await RocksEngine.open({ directory: directory(), memoryBytesMax: 2 ** 33 });
    expect(engine.statistics()['block-cache-capacity']).to.equal(2 ** 32 - 1);
    await engine.close();
  });

  it('holds the same data as the memory engine after the same writes', async () => {
    const rocks = await open();
    const memory = new MemoryEngine();
    for (let round = 0; round < 50; round++) {
      for (const engine of [rocks, memory]) {
        const batch = engine.batch();
        for (let n = 0; n < 40; n++) {
          const key = bytes(`k${(round * 31 + n * 17) % 400}`);
          if ((round + n) % 5 === 0) batch.delete(key);
          else batch.put(key, bytes(`v${round}-${n}`));
        }
        await engine.write(batch, { sync: round % 10 === 0 });
        if (round % 9 === 8) {
          await engine.clear({ start: bytes(`k${round}`), end: bytes(`k${round + 20}`) });
        }
      }
    }
    expect(await list(rocks)).to.deep.equal(await list(memory));
    expect(await list(rocks, { reverse: true })).to.deep.equal(
      await list(memory, { reverse: true }),
    );
    await rocks.close();
  });
});
