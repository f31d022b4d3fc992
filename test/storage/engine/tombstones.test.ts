import { expect } from 'chai';
import fc from 'fast-check';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { collectionIdBytes } from '../../../src/shard/values/element-codec.js';
import { ElementReader } from '../../../src/shard/values/stored-elements.js';
import {
  instanceRange,
  KeyKind,
  readPageInSteps,
  RocksEngine,
  slotKey,
  type Pair,
} from '../../../storage/index.js';
import { TombstoneSamples } from '../../../storage/reads/tombstone-samples.js';
import { readAllPairs } from '../../support/engine-pairs.js';
import { countSteps, writeTask } from './sample-tasks.js';

const prefix = Buffer.alloc(8, 1);
const slotInstance = { slot: 7, instance: 0 };
const range = instanceRange(prefix, slotInstance);
const collectionId = Buffer.alloc(collectionIdBytes, 1);
const toId = (n: number): Buffer => Buffer.from(String(n).padStart(6, '0'));
const toKey = (n: number): Uint8Array =>
  slotKey(prefix, slotInstance, KeyKind.score, Buffer.concat([collectionId, toId(n)]));
const toNumber = ({ value }: Pair): number => Number(Buffer.from(value.subarray(0, 6)).toString());

describe('R83: a page read across many tombstones', () => {
  const all = Array.from({ length: 20_000 }, (_, n) => n);
  const live = all.filter((n) => n % 6000 < 3);
  let directory: string;
  let engine: RocksEngine;

  async function write(keys: readonly number[], valueBytes: number | 'delete'): Promise<void> {
    const batch = engine.batch();
    for (const n of keys)
      if (valueBytes === 'delete') batch.delete(toKey(n));
      else batch.put(toKey(n), Buffer.alloc(valueBytes, toId(n)));
    await engine.write(batch, { sync: false });
  }

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-tombstones-'));
    engine = await RocksEngine.open({ directory, memoryBytesMax: 256 * MiB });
    // Exactly every 512th delete is sampled, so that the segments do not depend on the seed of the hash.
    const recordDelete = engine.tombstones.recordDelete.bind(engine.tombstones);
    let deletes = 0;
    engine.tombstones.recordDelete = (key) => recordDelete(key, deletes++);
    await write(all, 'delete');
    await write(live, 6);
  });

  afterEach(async () => {
    await engine.close();
    rmSync(directory, { recursive: true });
  });

  it('returns the pairs of its snapshot, also after writes and a range delete', async () => {
    const view = engine.openSnapshot(range);
    const anyPage = fc.record({
      from: fc.nat(7000),
      to: fc.integer({ min: 11_000, max: all.length }),
      lengthMax: fc.integer({ min: 1, max: live.length + 1 }),
      reverse: fc.boolean(),
      mayOmitKeys: fc.boolean(),
    });
    const isCorrect = fc.asyncProperty(anyPage, async ({ from, to, ...options }) => {
      const expected = live.filter((n) => n >= from && n < to);
      if (options.reverse) expected.reverse();
      const pairs = await readPageInSteps(view, { start: toKey(from), end: toKey(to), ...options });
      expect(pairs.map(toNumber)).to.deep.equal(expected.slice(0, options.lengthMax));
      if (pairs.length < options.lengthMax || !options.mayOmitKeys)
        expect(pairs.map(({ key }) => key)).to.deep.equal(pairs.map(toNumber).map(toKey));
    });
    await fc.assert(isCorrect, { numRuns: 20 });
    await write([6001, 12_000], 'delete');
    await write([5000, 9000], 6);
    await fc.assert(isCorrect, { numRuns: 20 });
    await engine.clear(range);
    await fc.assert(isCorrect, { numRuns: 20 });
  });

  it('leaves out no pair if large values end it early', async () => {
    await write([6000, 6001], 600 * KiB);
    for (const reverse of [false, true]) {
      const pairs = engine.openSnapshot(range).page({ ...range, reverse, lengthMax: 100 });
      const expected = reverse ? live.toReversed() : live;
      expect(pairs.map(toNumber)).to.deep.equal(expected.slice(0, pairs.length));
      // One large value fills a page, so the page ends between the two if a segment does.
      expect(pairs.map(toNumber)).to.include(reverse ? 6001 : 6000);
    }
  });

  it('D540: leaves out no pair if a large one lies where two reverse segments meet', async () => {
    const key = engine.tombstones.findSplitKey({ ...range, reverse: true }) ?? expect.fail();
    const splitAt = all.findIndex((n) => Buffer.compare(toKey(n), key) === 0);
    await write([splitAt - 2, splitAt - 1], 6);
    const view = engine.openSnapshot(range);
    await write([splitAt], 2 * MiB);
    const expected = [...live.filter((n) => n >= splitAt).toReversed(), splitAt - 1];
    const pairs = view.page({ ...range, reverse: true, lengthMax: expected.length });
    expect(pairs.map(toNumber)).to.deep.equal(expected);
  });

  it('divides its range, and goes backward only through the first segment', () => {
    const directions: boolean[] = [];
    const open = engine.openNativeIterator.bind(engine);
    engine.openNativeIterator = (bounds, reverse, ...rest) => {
      directions.push(reverse);
      return open(bounds, reverse, ...rest);
    };
    const pairs = engine.openSnapshot(range).page({ ...range, reverse: true, lengthMax: 100 });
    expect(pairs.map(toNumber)).to.deep.equal(live.toReversed());
    expect(directions.slice(1)).to.include(false).and.not.include(true);
  });

  it('opens no iterator across them to keep a long-lived snapshot small, but one once it has passed them', async () => {
    const view = engine.openSnapshot(range, { isLongLived: true, isForwardOnly: true });
    const countIteratorsOfWrites = async (): Promise<number> => {
      const before = engine.statistics()['iterators-opened'] ?? NaN;
      for (const keys of [all.slice(-2000), [1]]) await write(keys, 6);
      return (engine.statistics()['iterators-opened'] ?? NaN) - before;
    };
    expect(await countIteratorsOfWrites()).to.equal(0);
    const rest = { ...range, start: toKey(18_000) };
    view.narrow?.(rest);
    expect(await countIteratorsOfWrites()).to.equal(1);
    expect(view.page({ ...rest, lengthMax: 100 }).map(toNumber)).to.deep.equal(live.slice(-3));
  });

  it('D578: holds iterators that begin at a sentinel, and leaves none behind', async () => {
    const firstKeys: (Uint8Array | undefined)[] = [];
    const open = engine.openNativeIterator.bind(engine);
    engine.openNativeIterator = (...parameters) => {
      const iterator = open(...parameters);
      firstKeys.push(iterator._nextvSync(1, {}).rows[0]);
      return iterator;
    };
    const view = engine.openSnapshot(range);
    await engine.clear(range);
    engine.openNativeIterator = open;
    expect(firstKeys).to.deep.equal([Buffer.alloc(7), Buffer.alloc(10, 0xff)]);
    expect(view.page({ ...range, lengthMax: 100 }).map(toNumber)).to.deep.equal(live);
    const everything = { start: Buffer.of(0), end: Buffer.alloc(11, 0xff) };
    expect(await readAllPairs(engine, everything)).to.deep.equal([]);
  });

  it('reads a range with an empty start from held iterators', async () => {
    const everything = { start: Buffer.alloc(0), end: Buffer.alloc(11, 0xff) };
    const view = engine.openSnapshot(everything);
    await engine.clear(range);
    expect(view.page({ ...everything, lengthMax: 100 }).map(toNumber)).to.deep.equal(live);
    expect(view.get(everything.start)).to.equal(undefined);
  });

  it('D578: runs in a worker thread for a task or a scan, however few keys are left', async () => {
    expect(await engine.runTask(writeTask, {}, { range, bytes: 0 })).to.be.above(0);
    const scan = await engine.openScan(range);
    expect((await scan.run(countSteps, undefined)).threadId).to.be.above(0);
    await scan.close();
  });

  it('is still divided after a restart, and correct with a damaged file of samples', async () => {
    const splitKey =
      engine.tombstones.findSplitKey(range) ?? expect.fail('the range is not divided');
    await engine.close();
    engine = await RocksEngine.open({ directory, memoryBytesMax: 256 * MiB });
    expect(engine.tombstones.findSplitKey(range)).to.deep.equal(splitKey);
    await engine.close();
    writeFileSync(join(directory, 'tombstone-samples'), '\0\0\0\x01x\xff\xffcut', 'latin1');
    engine = await RocksEngine.open({ directory, memoryBytesMax: 256 * MiB });
    expect(
      engine
        .openSnapshot(range)
        .page({ ...range, lengthMax: 100 })
        .map(toNumber),
    ).to.deep.equal(live);
  });

  it('yields to the event loop, although each of many jobs reads only a few elements', async () => {
    const view = engine.openSnapshot(range);
    const source = { view, prefix, slotInstance, yieldToLoop: () => Promise.resolve() };
    let hasYielded = false;
    setImmediate(() => (hasYielded = true));
    // Otherwise only the first job would meet the tombstones.
    engine.emptyRanges.recordRead = () => undefined;
    const reads = Array.from({ length: 50 }, async () => {
      const elements = new ElementReader(source).openElements(collectionId);
      const page = { reverse: true, lengthMax: 100 };
      await elements.prepareScorePage(page);
      expect(elements.readScorePage(page).map(({ id }) => id)).to.deep.equal(
        live.toReversed().map(toId),
      );
    });
    const other = instanceRange(prefix, { slot: 8, instance: 0 });
    const bystander = readPageInSteps(engine.openSnapshot(other), { ...other, lengthMax: 1 });
    await Promise.all(reads);
    expect(hasYielded).to.equal(true);
    expect(bystander, 'a read of another slot returns at once').to.deep.equal([]);
  });
});

describe('the sample of deleted keys', () => {
  it('forgets the oldest keys when it is full', () => {
    const samples = new TombstoneSamples();
    for (let n = 0; n < 9000; n++) samples.recordDelete(toId(n), 0);
    expect(samples.findSplitKey({ start: toId(0), end: toId(500) })).to.equal(undefined);
    expect(samples.findSplitKey({ start: toId(1000), end: toId(1500) })).to.deep.equal(toId(1008));
  });
});
