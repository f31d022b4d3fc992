import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import workerThreads from 'node:worker_threads';
import { expect } from 'chai';
import fc from 'fast-check';
import rocksdb from 'rocksdb';
import {
  EngineClosed,
  EngineFailure,
  MemoryEngine,
  RocksEngine,
  StateDamaged,
  type Engine,
} from '../../../storage/index.js';
import { toBindingOptions } from '../../../storage/rocks-options.js';
import { WorkerPool } from '../../../storage/worker-pool.js';
import { until } from '../../transport/fixture.js';
import { bytes, everything, get, list, put } from './engine-contract.js';
import {
  countSteps,
  exitTask,
  getThreadId,
  listTask,
  listScan,
  writeTask,
} from './sample-tasks.js';

const MiB = 1 << 20;
const small = { range: everything, bytes: 0 };
const large = { range: everything, bytes: MiB };
const all = { ...everything, lengthMax: Infinity };
const toKey = (n: number): string => `k${String(n).padStart(5, '0')}`;
const catchError = (promise: Promise<unknown>): Promise<unknown> =>
  promise.catch((error: unknown) => error);

/** Stores `count` keys with even numbers. A scan of 3,000 is large enough for a thread. */
const fill = (engine: Engine, count: number): Promise<void> =>
  put(engine, Object.fromEntries(Array.from({ length: count }, (_, n) => [toKey(2 * n), `${n}`])));

const RealWorker = workerThreads.Worker;
/** For each way in which a start can fail, the source code of the thread. */
const brokenThreadSources: Readonly<Record<string, () => string>> = {
  'cannot be created': () => {
    throw new Error('EAGAIN');
  },
  'cannot load its code': () => 'throw new Error("EMFILE")',
};

/** Makes new threads run the given source, or their real one again. */
function replaceThreadSource(getSource?: () => string): void {
  class BrokenWorker extends RealWorker {
    constructor() {
      super(getSource?.() ?? '', { eval: true, execArgv: [] });
    }
  }
  Reflect.set(workerThreads, 'Worker', getSource === undefined ? RealWorker : BrokenWorker);
  syncBuiltinESMExports();
}

describe('engine tasks and scans', function () {
  this.timeout(30_000);
  let base = '';
  let directories = 0;
  const engines: Engine[] = [];
  const createOptions = () => ({
    directory: join(base, `${directories++}`),
    memoryBytesMax: 8 * MiB,
    recordCacheBytes: MiB,
  });
  const openRocks = async (options = createOptions()): Promise<Engine> => {
    const engine = await RocksEngine.open(options);
    engines.push(engine);
    return engine;
  };
  const openMemory = (): Promise<Engine> => Promise.resolve(new MemoryEngine());

  before(() => {
    base = mkdtempSync(join(tmpdir(), 'quorate tasks-'));
  });
  afterEach(() => Promise.all(engines.splice(0).map((engine) => engine.close())));
  afterEach(() => {
    replaceThreadSource();
  });
  after(() => {
    rmSync(base, { recursive: true, force: true });
  });

  for (const [name, open, options, count] of [
    ['in memory', openMemory, small, 300],
    ['on RocksDB, on the calling thread', openRocks, small, 300],
    ['on RocksDB, in a worker thread', openRocks, large, 3000],
  ] as const) {
    describe(name, () => {
      it('reads any sequence of ranges like an iterator, within the bounds of the scan or task', async () => {
        const engine = await open();
        await fill(engine, count);
        const range = { start: bytes(toKey(10)), end: bytes(toKey(2 * count - 10)) };
        const visible = await list(engine, range);
        const scan = await engine.openScan(range);
        // Most ranges start close to the previous one, where the reader avoids a seek.
        const step = fc.oneof(fc.integer({ min: -3, max: 40 }), fc.nat(2 * count));
        const reads = fc.array(fc.tuple(step, fc.nat(200), fc.integer({ min: 1, max: 70 })));
        await fc.assert(
          fc.asyncProperty(reads, async (plan) => {
            let at = 0;
            const requests = plan.map(([distance, width, lengthMax]) => {
              at = Math.abs(at + distance) % (2 * count + 20);
              return { start: bytes(toKey(at)), end: bytes(toKey(at + width)), lengthMax };
            });
            const expected = requests.map(({ start, end, lengthMax }) => {
              const [from, to] = [String(start), String(end)];
              return visible.filter((pair) => pair >= from && pair < to).slice(0, lengthMax);
            });
            const scanned = await Promise.all(requests.map((each) => scan.run(listScan, each)));
            expect(scanned).to.deep.equal(expected);
            const read = await engine.runTask(listTask, requests, { ...options, range });
            expect(read).to.deep.equal(expected);
          }),
          { numRuns: 60 },
        );
        expect(await scan.run(listScan, all)).to.deep.equal(visible);
      });

      it('hides later writes from a scan, keeps its state between steps, and rejects steps once it is closed', async () => {
        const engine = await open();
        await fill(engine, count);
        const before = await list(engine);
        const scan = await engine.openScan(everything);
        await engine.clear(everything);
        await put(engine, { a: '1' });
        expect(await scan.run(listScan, all)).to.deep.equal(before);
        await scan.run(countSteps, undefined);
        const { steps, threadId } = await scan.run(countSteps, undefined);
        expect([steps, threadId > 0]).to.deep.equal([2, options === large]);
        await scan.close();
        expect(await catchError(scan.run(listScan, all))).to.be.instanceOf(EngineClosed);
        expect(await get(engine, 'a')).to.equal('1');
      });

      it('D83: shows the writes of a task to reads of cached keys, but not to an earlier engine snapshot', async () => {
        const engine = await open();
        await put(engine, { a: 'old', b: 'old' });
        const read = () => Promise.all(['a', 'b', 'c'].map((key) => get(engine, key)));
        expect(await read()).to.deep.equal(['old', 'old', undefined]);
        const snapshot = engine.openSnapshot(everything);
        const threadId = await engine.runTask(writeTask, { a: 'new', b: null, c: 'new' }, options);
        expect(await read()).to.deep.equal(['new', undefined, 'new']);
        expect(snapshot.get(bytes('c'))).to.equal(undefined);
        expect(threadId > 0).to.equal(options === large);
      });

      it('writes nothing of a task that throws, and stays usable', async () => {
        const engine = await open();
        const error = await catchError(engine.runTask(writeTask, { a: '1', throw: '' }, options));
        expect(String(error)).to.equal('Error: the task gave up');
        await engine.runTask(writeTask, { b: '2' }, options);
        expect(await list(engine)).to.deep.equal(['b=2']);
      });
    });
  }

  it('breaks the engine when a worker thread dies', async () => {
    const engine = await openRocks();
    await fill(engine, 3000);
    const scan = await engine.openScan(everything);
    const error = await catchError(engine.runTask(exitTask, undefined, large));
    expect(error).to.be.instanceOf(EngineFailure);
    expect(String(error)).to.match(/a worker thread failed: the thread exited with code 7/);
    expect(await catchError(get(engine, 'a'))).to.equal(error);
    expect(await catchError(scan.run(listScan, all))).to.equal(error);
    await scan.close();
  });

  for (const [problem, getSource] of Object.entries(brokenThreadSources)) {
    it(`runs tasks and scans on the main thread if a worker thread ${problem}`, async () => {
      const engine = await openRocks();
      await fill(engine, 3000);
      replaceThreadSource(getSource);
      const scan = await engine.openScan(everything);
      expect(await get(engine, 'a')).to.equal(undefined);
      const tasks = ['1', '2', '3'].map((value) =>
        engine.runTask(writeTask, { [value]: value, a: 'new' }, large),
      );
      expect(await Promise.all(tasks)).to.deep.equal([0, 0, 0]);
      expect(await get(engine, 'a')).to.equal('new');
      expect(await catchError(engine.runTask(writeTask, { throw: '' }, large))).to.be.instanceOf(
        Error,
      );
      expect(await scan.run(listScan, all)).to.have.length(3000);
      expect(engine.statistics()['thread-start-failures']).to.be.above(0);
      await engine.close();
      await scan.close();
    });

    it(`imports no module for a task or scan if a worker thread ${problem}`, async () => {
      const engine = await openRocks();
      await fill(engine, 3000);
      replaceThreadSource(getSource);
      const module = 'file:///missing.js';
      const scan = await engine.openScan(everything);
      expect(await scan.run({ ...listScan, module }, all)).to.have.length(3000);
      const [pairs] = await engine.runTask({ ...listTask, module }, [all], large);
      expect(pairs).to.have.length(3000);
      await scan.close();
    });

    it(`prefers a busy thread to the main thread if another worker thread ${problem}`, async () => {
      const options = createOptions();
      const db = new rocksdb.RocksLevel(options.directory, toBindingOptions(options));
      await db.open();
      const pool = new WorkerPool({ db, sizeMax: 4, onDeath: (cause) => cause });
      try {
        const lease = pool.lease();
        const threadId = await lease.call(getThreadId, undefined);
        replaceThreadSource(getSource);
        expect(await pool.call(getThreadId, undefined)).to.equal(0);
        expect(await pool.call(getThreadId, undefined)).to.equal(threadId);
        expect(pool.startFailures).to.equal(1);
        lease.release();
      } finally {
        await pool.close();
        await db.close();
      }
    });

    it(`tries again later if a worker thread ${problem}, and keeps serving its lease`, async () => {
      const options = createOptions();
      const db = new rocksdb.RocksLevel(options.directory, toBindingOptions(options));
      await db.open();
      const pool = new WorkerPool({ db, sizeMax: 1, idleMsMax: 20, onDeath: (cause) => cause });
      try {
        replaceThreadSource(getSource);
        const lease = pool.lease();
        expect(await lease.call(getThreadId, undefined)).to.equal(0);
        replaceThreadSource();
        while ((await pool.call(getThreadId, undefined)) === 0);
        expect(await lease.call(getThreadId, undefined)).to.equal(0);
        lease.release();
        await until('all threads end', () => pool.threadCount === 0);
      } finally {
        await pool.close();
        await db.close();
      }
    });
  }

  it('starts one thread at a time on request, until all calls run in parallel', async () => {
    const options = createOptions();
    const db = new rocksdb.RocksLevel(options.directory, toBindingOptions(options));
    await db.open();
    const pool = new WorkerPool({
      db,
      sizeMax: 3,
      startsGradually: true,
      onDeath: (cause) => cause,
    });
    const countThreadsUsed = async (): Promise<number> =>
      new Set(await Promise.all([1, 2, 3].map(() => pool.call(getThreadId, undefined)))).size;
    try {
      expect([await countThreadsUsed(), pool.threadCount]).to.deep.equal([1, 1]);
      await countThreadsUsed();
      expect(pool.threadCount).to.equal(2);
      while ((await countThreadsUsed()) < 3);
    } finally {
      await pool.close();
      await db.close();
    }
  });

  it('D634: fails only the task whose worker thread reads a corrupt table', async () => {
    const options = createOptions();
    const writer = await openRocks(options);
    await fill(writer, 10_000);
    await writer.close();
    // Opening the engine again moves its write-ahead log into a table.
    await (await openRocks(options)).close();
    for (const name of readdirSync(options.directory).filter((file) => file.endsWith('.sst'))) {
      const path = join(options.directory, name);
      writeFileSync(path, readFileSync(path).fill(0x55, 100, 200));
    }
    const engine = await openRocks(options);
    const error = await catchError(engine.runTask(listTask, [all], large));
    expect(error).to.be.instanceOf(StateDamaged);
    expect(String(error)).to.match(/orruption|checksum/);
    await put(engine, { a: '1' });
  });

  for (const place of [0, 0.7])
    it(`D634: survives a bad block at ${place} of a table in a scan`, async () => {
      const options = createOptions();
      const writer = await openRocks(options);
      await fill(writer, 10_000);
      await writer.close();
      await (await openRocks(options)).close();
      for (const name of readdirSync(options.directory).filter((file) => file.endsWith('.sst'))) {
        const table = readFileSync(join(options.directory, name));
        const at = Math.floor(place * table.length);
        writeFileSync(join(options.directory, name), table.fill(0x55, at, at + 100));
      }
      const engine = await openRocks(options);
      const opening = engine.openScan(all);
      const error = await catchError(opening.then((scan) => scan.run(listScan, all)));
      expect(error).to.be.instanceOf(StateDamaged);
      await put(engine, { a: '1' });
    });

  it('closes with an open scan, after the tasks in flight and its threads have ended', async () => {
    const options = createOptions();
    const engine = await openRocks(options);
    await fill(engine, 3000);
    const scan = await engine.openScan(everything);
    const task = engine.runTask(writeTask, { a: '1' }, large);
    await engine.close();
    expect(await task).to.be.above(0);
    expect(await catchError(scan.run(listScan, all))).to.be.instanceOf(EngineClosed);
    await scan.close();
    expect(await get(await openRocks(options), 'a')).to.equal('1');
  });

  it('starts threads on demand up to the limit, and ends those that are idle and not leased', async () => {
    const options = createOptions();
    const db = new rocksdb.RocksLevel(options.directory, toBindingOptions(options));
    await db.open();
    const deaths: Error[] = [];
    const onDeath = (cause: Error): Error => (deaths.push(cause), cause);
    const pool = new WorkerPool({ db, sizeMax: 2, idleMsMax: 20, onDeath });
    try {
      expect(pool.threadCount).to.equal(0);
      const lease = pool.lease();
      const leasedId = await lease.call(getThreadId, undefined);
      const ids = await Promise.all([1, 2, 3, 4].map(() => pool.call(getThreadId, undefined)));
      expect(new Set(ids).size).to.equal(2);
      await until('the idle thread ends', () => pool.threadCount === 1);
      expect(await lease.call(getThreadId, undefined)).to.equal(leasedId);
      lease.release();
      await until('the released thread ends', () => pool.threadCount === 0);
      expect(await pool.call(getThreadId, undefined)).to.not.be.oneOf(ids);
      expect(deaths).to.deep.equal([]);
    } finally {
      await pool.close();
      await db.close();
    }
  });
});
