import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import type { RocksLevel } from 'rocksdb';
import { EngineClosed, EngineFailure, RocksEngine } from '../../../storage/index.js';
import {
  countPageKeys,
  DiskMonitor,
  isDiskWait,
  type ThreadProbe,
} from '../../../storage/reads/disk-monitor.js';
import { RoundQueue } from '../../../storage/reads/round-queue.js';
import type { ThreadCounters } from '../../../storage/reads/thread-counters.js';
import type { WorkerPool } from '../../../storage/worker-pool.js';
import { bytes, everything, get, put } from './engine-contract.js';

const manyBytes = 1 << 30;
const names = Array.from({ length: 300 }, (_, n) => `k${n}`);

function sleep(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

/** The event loop as the disk monitor sees it. Its time passes only when a test says so. */
class FakeThread implements ThreadProbe {
  private elapsedMs = 0;
  private sleeps = 0;

  nowMs(): number {
    return this.elapsedMs;
  }

  readCounters(): ThreadCounters | undefined {
    return { sleeps: this.sleeps, runQueueMs: 0 };
  }

  compute(ms: number): void {
    this.elapsedMs += ms;
  }

  waitForDisk(ms: number): void {
    this.elapsedMs += ms;
    this.sleeps++;
  }
}

describe('the RocksDB engine on a slow disk', () => {
  const thread = new FakeThread();
  let directory = '';
  let engine: RocksEngine;
  /** Runs before each RocksDB lookup on the event loop. Reader threads are not affected. */
  let beforeLookup: (keyCount: number) => void;

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-slow-'));
    engine = await RocksEngine.open({
      directory,
      memoryBytesMax: 16 << 20,
      recordCacheBytes: 1 << 20,
    });
    await put(engine, Object.fromEntries(names.map((name) => [name, `old ${name}`])), true);
    Reflect.set(getReads(), 'monitor', new DiskMonitor(thread));
    const db = Reflect.get(engine, 'db') as RocksLevel;
    const lookUp = db._getManySync.bind(db);
    beforeLookup = () => undefined;
    db._getManySync = (keys, options) => {
      beforeLookup(keys.length);
      return lookUp(keys, options);
    };
  });
  afterEach(async () => {
    await engine.close();
    rmSync(directory, { recursive: true });
  });

  const getReads = (): object => Reflect.get(engine, 'reads') as object;
  const getPool = (): WorkerPool => Reflect.get(getReads(), 'pool') as WorkerPool;
  const countThreads = (): number | undefined => engine.statistics()['reader-threads'];
  const isDiskSlow = (): boolean => {
    let isLocated = false;
    void engine.prefetchPage(() => {
      isLocated = true;
      return { start: bytes('a'), end: bytes('a'), lengthMax: 1 };
    });
    return isLocated;
  };

  async function read(
    keys: readonly string[],
    bytesMax = manyBytes,
  ): Promise<readonly (string | undefined | null)[]> {
    const values = await engine.getManyWithinBytes(keys.map(bytes), bytesMax);
    return values.map((value) => value && Buffer.from(value).toString());
  }

  /** Lets lookups of absent keys wait, until the engine considers the disk slow. */
  async function slowDown(): Promise<void> {
    beforeLookup = () => thread.waitForDisk(2);
    for (let n = 0; n < 8 && !isDiskSlow(); n++) await read([`absent${n}`]);
    beforeLookup = () => undefined;
    expect(isDiskSlow()).to.equal(true);
  }

  it('hands a large read to threads after a few waits, and returns all values in order', async () => {
    let keysWaitedFor = 0;
    beforeLookup = (keyCount) => {
      keysWaitedFor += keyCount;
      thread.waitForDisk(keyCount);
    };
    const reading = read([...names, 'absent']);
    beforeLookup = () => undefined;
    expect(keysWaitedFor).to.be.below(50);
    expect(await reading).to.deep.equal([...names.map((name) => `old ${name}`), undefined]);
    expect(countThreads()).to.be.within(2, 8);
  });

  for (const readCount of [1, 100])
    it(`uses threads if short waits add up within a tick, over ${readCount} reads`, async () => {
      const reads = Array.from({ length: readCount }, (_, at) =>
        Array.from({ length: 2000 / readCount }, (_key, n) => `absent${at}:${n}`),
      );
      let keysWaitedFor = 0;
      beforeLookup = (keyCount) => {
        keysWaitedFor += keyCount;
        thread.waitForDisk(0.1 * keyCount);
      };
      const reading = Promise.all(reads.map((keys) => read(keys)));
      beforeLookup = () => undefined;
      expect(keysWaitedFor).to.be.below(600);
      expect((await reading).flat()).to.deep.equal(reads.flat().map(() => undefined));
    });

  it('D97: does not cache the value that a buffered write has replaced', async () => {
    await slowDown();
    await read(names.slice(-8));
    await put(engine, { k0: 'new' });
    expect((await read(names))[0]).to.equal('new');
    expect(await get(engine, 'k0')).to.equal('new');
  });

  it('lets the threads run at most 32 small reads ahead of the event loop', async () => {
    await slowDown();
    const pool = getPool();
    const call = pool.call.bind(pool);
    let [calls, callsMax] = [0, 0];
    pool.call = (target, input) => {
      callsMax = Math.max(callsMax, ++calls);
      return call(target, input).finally(() => calls--);
    };
    const values = await Promise.all(names.map((name) => read([name])));
    expect(values.flat()).to.deep.equal(names.map((name) => `old ${name}`));
    expect(callsMax).to.equal(32);
  });

  it('R48: resumes readers for one time slice per tick, even if replies arrive meanwhile', async () => {
    await slowDown();
    let [inTick, inTickMax] = [0, 0];
    const readPage = async (): Promise<void> => {
      await engine.prefetchPage(() => ({ ...everything, lengthMax: 1 }));
      if (inTick === 0) setImmediate(() => (inTick = 0));
      inTickMax = Math.max(inTickMax, ++inTick);
      sleep(2);
    };
    await Promise.all(Array.from({ length: 200 }, readPage));
    // A slice of 5 ms has room for three readers, and the next may begin before the count is reset.
    expect(inTickMax).to.be.within(1, 6);
  });

  it('lets an urgent read overtake the reads that wait for a thread', async () => {
    await slowDown();
    let finished = 0;
    const backlog = [...names, ...names].map((name) => read([name]).then(() => finished++));
    await engine.getManyWithinBytes([Buffer.from('absent')], 1000, true);
    const finishedBefore = finished;
    await Promise.all(backlog);
    expect(finishedBefore).to.be.below(backlog.length - 128);
  });

  it('counts the keys that it has loaded for urgent reads, and no others', async () => {
    await slowDown();
    const absent = Array.from({ length: 200 }, (_, n) => bytes(`urgent${n}`));
    await Promise.all([read(names), engine.getManyWithinBytes(absent, manyBytes, true)]);
    expect(engine.urgentKeysLoaded).to.equal(absent.length);
  });

  it('starts urgent rounds in the order of their arrival, so that none starves', () => {
    const queue = new RoundQueue();
    for (const keyCount of [1, 2, 3]) queue.add({ keyCount, start: () => undefined }, keyCount > 1);
    const order: number[] = [];
    for (; queue.next !== undefined; queue.shift()) order.push(queue.next.keyCount);
    expect(order).to.eql([2, 3, 1]);
  });

  it('lets a later read take turns with the reads of a large request', async () => {
    await slowDown();
    let finished = 0;
    const reads = [...names, ...names, ...names].map((name) => read([name]).then(() => finished++));
    await new Promise(setImmediate);
    await read(['absent']);
    const finishedBefore = finished;
    await Promise.all(reads);
    expect(finishedBefore).to.be.below(reads.length - 128);
  });

  it('detects a slow disk from the seeks of iterators', async () => {
    const db = Reflect.get(engine, 'db') as RocksLevel;
    const open = db.iterator.bind(db);
    db.iterator = (options) => {
      thread.waitForDisk(2);
      return open(options);
    };
    for (let n = 0; n < 4; n++) await engine.iterate({ ...everything, pageBytesMax: 1 }).next();
    expect(isDiskSlow()).to.equal(true);
  });

  it('D80: returns the values of one moment and caches no old one, if writes overtake a read', async () => {
    // The first key is in the record cache, and the threads load the others over several rounds.
    await read(['k0']);
    await slowDown();
    let version = 0;
    const overwrite = (): void => {
      version++;
      void put(engine, Object.fromEntries(names.map((name) => [name, `v${version}`])));
      writer = setImmediate(overwrite);
    };
    let writer = setImmediate(overwrite);
    const values = await read(names);
    clearImmediate(writer);
    expect(version).to.be.above(1);
    expect([...new Set(values)]).to.deep.equal([`v${version}`]);
    for (const name of names) expect(await get(engine, name)).to.equal(`v${version}`);
  });

  it('D80: neither returns nor caches a key whose range is deleted during the read', async () => {
    await read(['k0']);
    await slowDown();
    const reading = read(['k0', 'k1']);
    await engine.clear(everything);
    expect(await reading).to.deep.equal([undefined, undefined]);
    expect(await get(engine, 'k1')).to.equal(undefined);
  });

  it('stops at the byte limit, and marks the remaining keys as not read', async () => {
    await put(engine, Object.fromEntries(names.map((name) => [name, name.padEnd(10_000)])));
    await slowDown();
    const values = await read(names, 25_000);
    const found = values.flatMap((value, n) => (value === null ? [] : [[value?.trim(), names[n]]]));
    expect(found.length).to.be.within(3, 8);
    for (const [value, name] of found) expect(value).to.equal(name);
  });

  it('answers from the record cache without a thread', async () => {
    await read(['k0']);
    await slowDown();
    expect(await read(['k0'])).to.deep.equal(['old k0']);
    expect(countThreads()).to.equal(0);
  });

  it('prefetches pages in a thread, and stops once the disk is quick again', async () => {
    expect(isDiskSlow()).to.equal(false);
    await slowDown();
    // The reader thread consults the real scheduler, whose verdict this test replaces.
    const pool = getPool();
    const call = pool.call.bind(pool);
    pool.call = async (target, input) => ({ ...(await call(target, input)), hasWaited: false });
    let prefetches = 0;
    for (; prefetches < 500 && isDiskSlow(); prefetches++)
      await engine.prefetchPage(() => ({
        ...everything,
        reverse: prefetches % 2 === 0,
        lengthMax: 1,
      }));
    expect(prefetches).to.be.within(12, 32);
    expect(countThreads()).to.equal(1);
  });

  it('completes the reads in flight when it closes, and rejects later ones', async () => {
    await slowDown();
    const reading = read(names.slice(0, 2));
    await engine.close();
    expect(await reading).to.deep.equal(['old k0', 'old k1']);
    expect(await read(['k2']).catch((error: unknown) => error)).to.be.instanceOf(EngineClosed);
  });

  it('fails a read in flight if the engine breaks meanwhile', async () => {
    await slowDown();
    const reading = read(['k0']).catch((error: unknown) => error);
    beforeLookup = () => {
      throw new Error('IO error: Too many open files');
    };
    const failure = await get(engine, 'k1').catch((error: unknown) => error);
    beforeLookup = () => undefined;
    expect(failure).to.be.instanceOf(EngineFailure);
    expect(await reading).to.equal(failure);
  });
});

describe('the detection of a slow disk', () => {
  it('ignores reads that are slow because the CPU is busy', () => {
    const thread = new FakeThread();
    const monitor = new DiskMonitor(thread);
    for (let n = 0; n < 50; n++) monitor.watch(1, () => thread.compute(1));
    expect(monitor.isDiskSlow).to.equal(false);
  });

  it('counts every slow read on a system without scheduler counters', () => {
    const thread = new FakeThread();
    thread.readCounters = () => undefined;
    const monitor = new DiskMonitor(thread);
    for (let n = 0; n < 50; n++) monitor.watch(1, () => thread.compute(1));
    expect(monitor.isDiskSlow).to.equal(true);
  });

  for (const [what, keyCount, elapsedMs, runQueueMs, isCounted] of [
    ['a read from a cloud volume', 1, 0.7, 0, true],
    ['the same read on a busy CPU', 1, 3.7, 3, true],
    ['reads from a local SSD', 4, 0.9, 0, false],
    ['the same reads on a busy CPU', 4, 3.9, 3, false],
    ['a short page from a cloud volume', countPageKeys({ length: 7 }), 0.7, 0, true],
    ['a long page with a garbage collection', countPageKeys({ length: 500 }), 12, 0, false],
  ] as const)
    it(`${isCounted ? 'counts' : 'ignores'} ${what}`, () => {
      const before = { sleeps: 7, runQueueMs: 500 };
      const after = { sleeps: 7 + keyCount, runQueueMs: 500 + runQueueMs };
      expect(isDiskWait({ elapsedMs, keyCount, before, after })).to.equal(isCounted);
    });

  it('ignores occasional waits, and recovers soon after a long series of them', () => {
    const monitor = new DiskMonitor();
    for (let n = 0; n < 1000; n++) {
      monitor.countRead(n % 10 < 2);
      expect(monitor.isDiskSlow).to.equal(false);
    }
    for (let n = 0; n < 1000; n++) monitor.countRead(true);
    for (let n = 0; n < 31; n++) monitor.countRead(false);
    expect(monitor.isDiskSlow).to.equal(true);
    monitor.countRead(false);
    expect(monitor.isDiskSlow).to.equal(false);
  });
});
