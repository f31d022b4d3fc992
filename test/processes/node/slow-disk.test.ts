/** Tests the detection of a slow disk against the real scheduler. storage/engine/slow-disk.test.ts injects its counters. */
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import type { RocksLevel } from 'rocksdb';
import { RocksEngine } from '../../../storage/index.js';
import { readThreadCounters } from '../../../storage/reads/thread-counters.js';

/** Bounds the loops that wait for a verdict. A preempted thread does not sleep, so one read proves nothing. */
const readsMax = 2000;

function sleep(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

describe('the detection of a slow disk with the real scheduler', () => {
  it("reads the thread's current counters each time, where Linux has them", () => {
    const file = '/proc/thread-self/schedstat';
    const readRunQueueMs = (): number =>
      existsSync(file) ? Number(readFileSync(file, 'latin1').split(' ')[1]) / 1e6 : 0;
    const before = readThreadCounters();
    expect(before !== undefined).to.equal(existsSync('/proc/thread-self/status'));
    if (before === undefined) return;
    for (let n = 0; n < 10; n++) sleep(5);
    const [least, after, most] = [readRunQueueMs(), readThreadCounters(), readRunQueueMs()];
    expect(after?.sleeps).to.be.above(before.sleeps);
    expect(after?.runQueueMs).to.be.within(least, most);
  });

  it('moves reads to threads while lookups sleep, and back once the threads find the disk quick', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-slow-'));
    const engine = await RocksEngine.open({
      directory,
      memoryBytesMax: 16 << 20,
      recordCacheBytes: 1 << 20,
    });
    try {
      const db = Reflect.get(engine, 'db') as RocksLevel;
      const lookUp = db._getManySync.bind(db);
      db._getManySync = (keys, options) => {
        sleep(2);
        return lookUp(keys, options);
      };
      const page = { start: Buffer.from('a'), end: Buffer.from('b'), lengthMax: 1 };
      // The engine prefetches a page only while it considers the disk slow.
      const prefetches = async (): Promise<boolean> => {
        const prefetch = engine.prefetchPage(() => page);
        await prefetch;
        return prefetch !== undefined;
      };
      for (let n = 0; !(await prefetches()); n++) {
        expect(n, 'reads until the disk counts as slow').to.be.below(readsMax);
        await engine.getManyWithinBytes([Buffer.from(`absent${n}`)], 1000);
      }
      expect(engine.statistics()['reader-threads']).to.be.above(0);
      for (let n = 0; await prefetches(); n++)
        expect(n, 'prefetches until the disk counts as quick').to.be.below(readsMax);
    } finally {
      await engine.close();
      rmSync(directory, { recursive: true });
    }
  });
});
