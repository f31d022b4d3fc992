/**
 * Compares the pages of RocksDB and of the memory engine on random data. Both may end a page early, so
 * each must return a prefix of what a steady memory engine returns, and only a large page may be shorter.
 */
import { expect } from 'chai';
import fc from 'fast-check';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import {
  EngineVariation,
  fullPageBytesMin,
  isLastPage,
  MemoryEngine,
  readPageInSteps,
  RocksEngine,
  toKeyText,
  type Engine,
  type EngineSnapshot,
  type EngineTask,
  type KeyRange,
  type Pair,
  type SnapshotPageOptions,
} from '../../../storage/index.js';
import type { WriteBuffer } from '../../../storage/write-buffer.js';
import { cases, chooseSize } from '../../support/cases.js';
import { bytes, put } from './engine-contract.js';

/** There are so few keys that most bounds of a page are keys that exist. */
const keyCount = 24;
const anyKey = fc.nat(keyCount - 1);
const anySize = fc.oneof(
  { weight: 12, arbitrary: fc.nat(20) },
  { weight: 2, arbitrary: fc.integer({ min: 100 * KiB, max: 300 * KiB }) },
  { weight: 1, arbitrary: fc.integer({ min: MiB - 60, max: MiB + 20 }) },
  { weight: 1, arbitrary: fc.integer({ min: MiB, max: 4 * MiB }) },
);
/** A write without a size is a delete. */
const anyWrites = fc.array(fc.tuple(anyKey, fc.option(anySize)), { maxLength: 30, size: 'max' });
const anyPage = fc.record({
  bounds: fc.tuple(fc.nat(keyCount), fc.nat(keyCount)),
  reverse: fc.boolean(),
  lengthMax: fc.oneof(fc.integer({ min: 1, max: 4 }), fc.integer({ min: 1, max: keyCount + 1 })),
  mayOmitKeys: fc.boolean(),
  mayOmitValues: fc.boolean(),
});
const anyCase = fc.record({
  seed: fc.nat(),
  before: anyWrites,
  hasTombstones: fc.boolean(),
  // After a write, RocksDB reads through an undo log. After a range delete, it holds iterators.
  later: fc.array(fc.oneof(anyWrites, fc.constant('clear' as const)), { maxLength: 2 }),
  pages: fc.array(anyPage, { minLength: 12, maxLength: 12 }),
});
type Writes = readonly (readonly [key: number, size: number | null])[];

/** Values are slices of this buffer. Its period is odd, so that slices at different offsets differ. */
const valueSource = Buffer.alloc(5 * MiB, 'the quick brown fox jumps over the lazy dog');

describe('D541: the pages of both engines', function () {
  this.timeout(300_000);
  let directory: string;
  let rocks: RocksEngine;
  /** Each case has a slot of its own, so that all can share one database. */
  let slot = 0;
  const toKey = (n: number): Uint8Array =>
    bytes(`replica1${String.fromCharCode(slot >> 8, slot & 0xff, n)}`);
  const toRange = (from: number, to: number): KeyRange => ({ start: toKey(from), end: toKey(to) });

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-comparison-'));
    rocks = await RocksEngine.open({ directory, memoryBytesMax: 64 * MiB, recordCacheBytes: MiB });
  });

  after(async () => {
    await rocks.close();
    rmSync(directory, { recursive: true });
  });

  async function change(engine: Engine, writes: Writes | 'clear'): Promise<void> {
    if (writes === 'clear') return engine.clear(toRange(0, keyCount));
    const batch = engine.batch();
    for (const [offset, [key, size]] of writes.entries())
      if (size === null) batch.delete(toKey(key));
      else batch.put(toKey(key), valueSource.subarray(offset, offset + size));
    return engine.write(batch, { sync: false });
  }

  it('agree for any bounds and direction, with large pairs, tombstones and later writes', () =>
    fc.assert(
      fc.asyncProperty(anyCase, async ({ seed, before, hasTombstones, later, pages }) => {
        slot++;
        const steady = new MemoryEngine('steady');
        const varying = [rocks, new MemoryEngine(new EngineVariation(seed))];
        const whole = toRange(0, keyCount);
        // A hash of 0 puts a key into the sample of deletes, so reads are divided at these keys.
        for (let n = 0; hasTombstones && n < keyCount; n++)
          rocks.tombstones.recordDelete(toKey(n), 0);
        for (const engine of [steady, ...varying]) await change(engine, before);
        const model = steady.openSnapshot(whole);
        const views = varying.map((engine) => engine.openSnapshot(whole));
        for (const writes of later)
          for (const engine of [steady, ...varying]) await change(engine, writes);
        for (const { bounds, ...options } of pages) {
          const page = { ...toRange(Math.min(...bounds), Math.max(...bounds)), ...options };
          for (const view of views) await comparePage(view, model, page);
          const expected = await readAll(steady, page);
          for (const engine of varying) expectPairs(await readAll(engine, page), expected);
        }
        for (const view of views) view.close();
        await change(rocks, 'clear');
      }),
      { numRuns: cases(chooseSize({ small: 100, full: 300 })) },
    ));

  it('D97: agree when reads alternate with buffered writes inside and outside their ranges', () => {
    const anyStep = fc.tuple(anyKey, fc.option(fc.nat(20), { freq: 3 }), anyPage, fc.boolean());
    return fc.assert(
      fc.asyncProperty(fc.array(anyStep, { minLength: 40, maxLength: 40 }), async (steps) => {
        slot++;
        const steady = new MemoryEngine('steady');
        for (const [key, size, { bounds, ...options }, usesIterator] of steps) {
          for (const engine of [steady, rocks]) await change(engine, [[key, size]]);
          const page = { ...toRange(Math.min(...bounds), Math.max(...bounds)), ...options };
          const whole = toRange(0, keyCount);
          const [view, model] = [rocks.openSnapshot(whole), steady.openSnapshot(whole)];
          if (usesIterator) expectPairs(await readAll(rocks, page), await readAll(steady, page));
          else await comparePage(view, model, page);
          view.close();
          model.close();
        }
      }),
      { numRuns: cases(30) },
    );
  });

  it('leaves writes in the buffer if they lie outside the range of a read', async () => {
    slot++;
    rocks.flushBuffer();
    const buffer = Reflect.get(rocks, 'buffer') as WriteBuffer;
    await change(rocks, [[5, 1]]);
    // These steps are synchronous, so the buffer's timer cannot flush it between them.
    const view = rocks.openSnapshot(toRange(0, keyCount));
    for (const range of [toRange(0, 5), toRange(6, 9)]) view.page({ ...range, lengthMax: 1 });
    expect(buffer.isEmpty).to.equal(false);
    expect(view.page({ ...toRange(5, 6), lengthMax: 1 })).to.have.length(1);
    view.close();
  });
});

describe('D541: the memory engine of tests', () => {
  const range = { start: bytes('a'), end: bytes('f') };
  const keys = ['a', 'b', 'c', 'd', 'e'];

  /** Returns the distinct results of many equal reads of five pairs of 100 KiB. */
  async function collect<T>(
    read: (view: EngineSnapshot, engine: Engine) => T | Promise<T>,
    variation = new EngineVariation(1),
  ): Promise<readonly T[]> {
    const engine = new MemoryEngine(variation);
    await put(engine, Object.fromEntries(keys.map((key) => [key, 'x'.repeat(100 * KiB)])));
    const results = new Set<T>();
    for (let n = 0; n < 100; n++) results.add(await read(engine.openSnapshot(range), engine));
    return [...results];
  }

  const measurePage = (view: EngineSnapshot): number =>
    view.page({ ...range, lengthMax: 9 }).length;

  it('ends pages anywhere after 256 KiB, or after a lower threshold', async () => {
    expect(await collect(measurePage)).to.have.members([3, 4, 5]);
    expect(await collect(measurePage, new EngineVariation(1, 10))).to.have.members([1, 2, 3, 4, 5]);
    const lengths = await collect(
      async (_, engine) => (await engine.iterate({ ...range, pageBytesMax: MiB }).next()).length,
    );
    expect(lengths).to.have.members([3, 4, 5]);
  });

  it('makes the same choices for the same seed', async () => {
    const record = (seed: number): Promise<readonly string[]> =>
      collect((view) => keys.map(() => measurePage(view)).join(), new EngineVariation(seed));
    expect(await record(7)).to.deep.equal(await record(7));
    expect(await record(7)).not.to.deep.equal(await record(8));
  });

  it('omits keys and values, yields, and skips the first key of a lookup', async () => {
    const page = { ...range, lengthMax: 1, mayOmitKeys: true, mayOmitValues: true };
    for (const read of [
      (view: EngineSnapshot) => view.page(page)[0]?.key.length === 0,
      (view: EngineSnapshot) => view.page(page)[0]?.value.length === 0,
      (view: EngineSnapshot) => readPageInSteps(view, page) instanceof Promise,
      async (_: EngineSnapshot, engine: Engine) =>
        (await engine.getManyWithinBytes(keys.map(bytes), 1))[0] === null,
    ])
      expect(await collect(read)).to.have.members([true, false]);
  });

  it("may show a task's writes to a snapshot outside the ranges that the task names", async () => {
    const key = bytes('b');
    const task: EngineTask<undefined, void> = {
      module: import.meta.url,
      name: 'deleteKey',
      run: (store) => store.delete(key),
    };
    const observe = (writtenRanges: readonly KeyRange[]): Promise<readonly boolean[]> =>
      collect(async (_, engine) => {
        await put(engine, { b: '1' });
        const view = engine.openSnapshot(range);
        await engine.runTask(task, undefined, { range, writtenRanges, bytes: 0 });
        return view.get(key) === undefined;
      });
    expect(await observe([])).to.have.members([true, false]);
    expect(await observe([range])).to.deep.equal([false]);
  });

  it('refuses the reads that the contract forbids', () => {
    const view = new MemoryEngine().openSnapshot(range, { isForwardOnly: true });
    expect(() => view.page({ ...range, reverse: true, lengthMax: 1 })).to.throw('forward-only');
    expect(() => view.page({ ...range, lengthMax: 0 })).to.throw('positive integer');
    view.narrow?.({ ...range, start: bytes('c') });
    expect(() => view.page({ ...range, lengthMax: 1 })).to.throw('beyond the range');
    expect(() => view.get(bytes('b'))).to.throw('outside the range');
  });
});

async function comparePage(
  view: EngineSnapshot,
  model: EngineSnapshot,
  page: SnapshotPageOptions,
): Promise<void> {
  const expected = model.page(page);
  const pairs = await readPageInSteps(view, page);
  expect(view.fullPageBytesMin).to.equal(fullPageBytesMin);
  if (isLastPage(view, pairs, page.lengthMax)) expect(pairs).to.have.length(expected.length);
  const mayOmitKeys = page.mayOmitKeys === true && pairs.length === page.lengthMax;
  const allowed = expected.slice(0, pairs.length).map(({ key, value }, n) => ({
    key: mayOmitKeys && pairs[n]?.key.length === 0 ? bytes('') : key,
    value: page.mayOmitValues === true && pairs[n]?.value.length === 0 ? bytes('') : value,
  }));
  expectPairs(pairs, allowed);
  expect(view.get(page.start)?.length).to.equal(model.get(page.start)?.length);
}

/** Reads the current pairs of a page's range with an iterator. */
async function readAll(engine: Engine, page: SnapshotPageOptions): Promise<readonly Pair[]> {
  const iterator = engine.iterate({ ...page, pageBytesMax: MiB, pageLengthMax: page.lengthMax });
  const pairs: Pair[] = [];
  for (let next = await iterator.next(); next.length > 0; next = await iterator.next())
    pairs.push(...next);
  await iterator.close();
  return pairs;
}

/** Compares pairs without printing megabytes if they differ. */
function expectPairs(actual: readonly Pair[], expected: readonly Pair[]): void {
  const summarize = ({ key, value }: Pair): unknown => [toKeyText(key), value.length];
  expect(actual.map(summarize)).to.deep.equal(expected.map(summarize));
  for (const [n, { value }] of actual.entries())
    expect(Buffer.compare(value, expected[n]?.value ?? bytes(''))).to.equal(0);
}
