/** Tests the guarantees that the engine must add because the RocksDB binding lacks them. */
import { expect } from 'chai';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import rocksdb, { type RocksLevel } from 'rocksdb';
import { readRocksDbVersion } from '../../../src/config/host-platform.js';
import { EngineFailure, EngineLocked, RocksEngine } from '../../../storage/index.js';
import { collectGarbage } from '../../support/garbage-collection.js';
import { bytes, everything, get, list, put } from './engine-contract.js';

const writer = join(import.meta.dirname, `killed-writer${extname(import.meta.filename)}`);

function levelOf(engine: RocksEngine): RocksLevel {
  const level: unknown = Reflect.get(engine, 'db');
  if (!(level instanceof rocksdb.RocksLevel)) throw new Error('the engine has no level');
  return level;
}

/** Returns RocksDB's counts of WAL writes and syncs, which are exact below 10,000. */
function logFigures(engine: RocksEngine): { readonly writes: number; readonly syncs: number } {
  const text = levelOf(engine).getProperty('rocksdb.dbstats');
  const [, writes, syncs] = /Cumulative WAL: (\d+) writes, (\d+) syncs/.exec(text) ?? [];
  return { writes: Number(writes), syncs: Number(syncs) };
}

/** Returns the number of batches and iterators that the database retains until it is closed. */
function attachedTo(engine: RocksEngine): number {
  const level = levelOf(engine);
  const resources = Object.getOwnPropertySymbols(level)
    .filter(({ description }) => description === 'resources')
    .map((symbol): unknown => Reflect.get(level, symbol));
  if (!(resources[0] instanceof Set)) throw new Error('the database has no set of resources');
  return resources[0].size;
}

/** Returns the used JavaScript heap in bytes after a full garbage collection. */
function heapInUse(): number {
  collectGarbage();
  return process.memoryUsage().heapUsed;
}

describe('the RocksDB binding', function () {
  this.timeout(600_000);
  let base = '';
  let opened = 0;
  const directory = (): string => join(base, `engine-${opened++}`);
  const open = (path = directory()): Promise<RocksEngine> =>
    RocksEngine.open({ directory: path, memoryBytesMax: 8 << 20 });

  before(() => {
    base = mkdtempSync(join(tmpdir(), 'quorate-binding-'));
  });
  after(() => {
    rmSync(base, { recursive: true, force: true });
  });

  it('D14: syncs its WAL once per synced batch, and not for other batches', async () => {
    const engine = await open();
    const before = logFigures(engine);
    for (let n = 0; n < 5; n++) await put(engine, { [`unsynced-${n}`]: 'v' });
    // An iterator makes the engine pass its buffered writes on, as one batch.
    await list(engine);
    expect(logFigures(engine)).to.deep.equal({ ...before, writes: before.writes + 1 });
    for (let n = 0; n < 3; n++) await put(engine, { mark: String(n) }, true);
    expect(logFigures(engine)).to.deep.equal({
      // Each synced batch is followed by an empty one, which carries the sync.
      writes: before.writes + 1 + 2 * 3,
      syncs: before.syncs + 3,
    });
    await engine.close();
  });

  it('has the version of RocksDB that the server checks and logs', async () => {
    const path = directory();
    await (await open(path)).close();
    const options = readdirSync(path).find((name) => name.startsWith('OPTIONS-')) ?? '';
    expect(readFileSync(join(path, options), 'utf8')).to.contain(
      `rocksdb_version=${readRocksDbVersion()}\n`,
    );
  });

  it('does not compress its WAL', async () => {
    const path = directory();
    const engine = await open(path);
    const batch = engine.batch();
    for (let n = 0; n < 1000; n++) batch.put(bytes(`k${n}`), Buffer.alloc(1000));
    await engine.write(batch, { sync: true });
    const logs = readdirSync(path).filter((name) => name.endsWith('.log'));
    const size = logs.reduce((sum, name) => sum + statSync(join(path, name)).size, 0);
    expect(size).to.be.at.least(batch.bytes);
    await engine.close();
  });

  it('frees the memory of finished writes, clears, reads and iterators', async () => {
    const engine = await open();
    const rounds = 20_000;
    const useAll = async (): Promise<void> => {
      await put(engine, { a: '1', b: '2' });
      await get(engine, 'a');
      const iterator = engine.iterate({ ...everything, pageBytesMax: 1 });
      await iterator.next();
      await iterator.close();
    };
    for (let n = 0; n < 1000; n++) await useAll();
    await engine.clear({ start: bytes('b'), end: bytes('c') });
    const before = heapInUse();
    for (let n = 0; n < rounds; n++) await useAll();
    expect(attachedTo(engine), 'batches and iterators that are still attached').to.equal(0);
    expect((heapInUse() - before) / rounds, 'bytes of heap for each round').to.be.below(50);
    await engine.close();
  });

  it('may stop a large multi-get early, and the engine then reads the remaining keys', async () => {
    const engine = await open();
    const count = 200;
    const batch = engine.batch();
    for (let n = 0; n < count; n++) batch.put(bytes(`k${n}`), bytes(`v${n}`.padEnd(100, '.')));
    await engine.write(batch, { sync: true });
    // Simulate the binding's own limit of 2 GiB of values per call.
    const level = levelOf(engine);
    const look = level._getManySync.bind(level);
    let looks = 0;
    level._getManySync = (keys, options) => {
      looks++;
      return look(keys, { highWaterMarkBytes: 1000, ...options });
    };
    const keys = Array.from({ length: count + 1 }, (_, n) => bytes(`k${n}`));
    const values = await engine.getMany(keys);
    expect(looks, 'looks at the engine').to.be.above(10);
    expect(
      values.map((value) => value && Buffer.from(value).toString().replace(/\.+$/, '')),
    ).to.deep.equal(keys.map((_, n) => (n < count ? `v${n}` : undefined)));
    await engine.close();
  });

  it('makes the storage engine fail with an error if a multi-get stops before its first key', async () => {
    const engine = await open();
    levelOf(engine)._getManySync = (keys) => keys.map(() => null);
    const error = await get(engine, 'a').catch((reason: unknown) => reason);
    expect(error).to.be.instanceOf(EngineFailure);
    expect(String(error)).to.contain('returned no result');
    await engine.close();
  });

  it('waits for operations in progress when it closes, and loses none of them', async () => {
    const path = directory();
    const engine = await open(path);
    await put(engine, { gone: '1', kept: '2' });
    const iterators = Array.from({ length: 10 }, () =>
      engine.iterate({ ...everything, pageBytesMax: 1 }),
    );
    const writes = Array.from({ length: 50 }, (_, n) =>
      put(engine, { [`n${n}`]: 'v' }, n % 9 === 0),
    );
    const clear = engine.clear({ start: bytes('g'), end: bytes('h') });
    const read = get(engine, 'kept');
    await engine.close();
    await Promise.all([...writes, clear, ...iterators.map((iterator) => iterator.close())]);
    expect(await read).to.equal('2');
    const again = await open(path);
    const found = await list(again);
    expect(found.length).to.equal(51);
    expect(found[0]).to.equal('kept=2');
    await again.close();
  });

  it('throws if a closed iterator is used, and the storage engine keeps working', async () => {
    const engine = await open();
    await put(engine, { a: '1', b: '2' });
    const iterator = engine.iterate({ ...everything, pageBytesMax: 1 });
    await iterator.next();
    await iterator.close();
    const error = await iterator.next().catch((reason: unknown) => reason);
    expect(String(error)).to.match(/iterator is closed/);
    expect(await get(engine, 'b')).to.equal('2');
    await engine.close();
  });

  it('releases the directory lock when its process dies', async () => {
    const path = directory();
    const child = spawn(process.execPath, [...process.execArgv, writer, path], {
      stdio: ['ignore', 'pipe', 'inherit'],
    });
    const closed = once(child, 'close');
    try {
      await once(child.stdout, 'data');
      const error = await open(path).catch((reason: unknown) => reason);
      expect(error).to.be.instanceOf(EngineLocked);
      expect(String(error)).to.contain(path);
    } finally {
      child.kill('SIGKILL');
      await closed;
    }
    const engine = await open(path);
    expect(Number(await get(engine, 'last'))).to.be.at.least(0);
    await engine.close();
  });
});
