import { expect } from 'chai';
import fc from 'fast-check';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { MiB } from '../../../src/runtime/bytes.js';
import {
  readPageInSteps,
  RocksEngine,
  toKeyText,
  type EngineIterator,
  type KeyRange,
  type Pair,
} from '../../../storage/index.js';
import { emptyRangeBytesMax, EmptyRanges } from '../../../storage/reads/empty-ranges.js';
import { TombstoneSamples } from '../../../storage/reads/tombstone-samples.js';
import { cases } from '../../support/cases.js';
import { bytes } from './engine-contract.js';
import { writeTask } from './sample-tasks.js';

/** The keys of a case lie in two slots. */
const keysPerSlot = 16;
const keyCount = 2 * keysPerSlot;
const anyKey = fc.nat(keyCount - 1);
const anySpan = fc
  .oneof(
    fc.tuple(anyKey, anyKey),
    fc.constantFrom([0, keysPerSlot - 1], [keysPerSlot, keyCount - 1], [0, keyCount]),
  )
  .map((bounds) => ({ from: Math.min(...bounds), to: Math.max(...bounds) }));
const anyStep = fc.record({
  writer: fc.constantFrom('batch', 'batch', 'batch', 'batch', 'task', 'thread', 'clear'),
  puts: fc.array(anyKey, { maxLength: 4 }),
  deletes: fc.array(anyKey),
  span: anySpan,
  isLongLived: fc.boolean(),
  page: fc.record({
    reverse: fc.boolean(),
    lengthMax: fc.integer({ min: 1, max: 6 }),
    mayOmitKeys: fc.boolean(),
  }),
});
type Step = typeof anyStep extends fc.Arbitrary<infer T> ? T : never;

const listValues = (pairs: readonly Pair[]): readonly string[] =>
  pairs.map(({ value }) => toKeyText(value));

async function readAll(iterator: EngineIterator): Promise<readonly Pair[]> {
  const pairs: Pair[] = [];
  for (let page = await iterator.next(); page.length > 0; page = await iterator.next())
    pairs.push(...page);
  await iterator.close();
  return pairs;
}

describe('D576: the cache of empty ranges', function () {
  this.timeout(600_000);
  let directory: string;
  let engine: RocksEngine;
  /** Each case has a replica of its own, so that all can share one database. */
  let replica = 10_000_000;
  /** Each odd key is the immediate successor of the key before it. */
  const toText = (n: number): string =>
    `${replica}s${Math.floor(n / keysPerSlot)}${10 + (n >> 1)}${'\0'.repeat(n % 2)}`;
  const toKey = (n: number): Uint8Array => bytes(toText(n));
  const toRange = ({ from, to }: Step['span']): KeyRange => ({
    start: toKey(from),
    end: toKey(to),
  });

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-empty-ranges-'));
    engine = await RocksEngine.open({ directory, memoryBytesMax: 64 * MiB, recordCacheBytes: MiB });
  });

  after(async () => {
    await engine.close();
    rmSync(directory, { recursive: true });
  });

  /** Starts a case. A hash of 0 puts a key into the sample, so the gaps around it are remembered. */
  function startCase(unsampled: readonly number[] = []): void {
    replica++;
    for (let n = 0; n < keyCount; n++)
      if (!unsampled.includes(n)) engine.tombstones.recordDelete(toKey(n), 0);
  }

  /** Applies a step's writes to the engine and to the model, which holds the value of each key. */
  async function change(
    model: (string | null)[],
    { writer, puts, deletes, span }: Step,
    version: number,
  ): Promise<void> {
    if (writer === 'clear') {
      model.fill(null, span.from, span.to);
      return engine.clear(toRange(span));
    }
    for (const n of deletes) model[n] = null;
    for (const n of puts) model[n] = `${n}.${version}`;
    const writes = [...deletes, ...puts].map((n) => [toText(n), model[n] ?? null] as const);
    if (writer === 'batch') {
      const batch = engine.batch();
      for (const [key, value] of writes)
        if (value === null) batch.delete(bytes(key));
        else batch.put(bytes(key), bytes(value));
      return engine.write(batch, { sync: false });
    }
    const running = engine.runTask(writeTask, Object.fromEntries(writes), {
      range: toRange({ from: 0, to: 1 }),
      writtenRanges: [toRange({ from: 0, to: keyCount })],
      bytes: writer === 'thread' ? Infinity : 0,
    });
    // This read races with the thread, so it may find a range empty just before the task fills it.
    await readAll(engine.iterate({ ...toRange(span), pageBytesMax: MiB }));
    await running;
  }

  it('hides no key from snapshots and iterators of any age, whoever writes it', () =>
    fc.assert(
      fc.asyncProperty(
        fc.array(anyKey),
        fc.array(anyStep, { minLength: 12 }),
        async (unsampled, steps) => {
          startCase(unsampled);
          const model = Array.from({ length: keyCount }, (): string | null => null);
          const readers = [];
          for (const [version, step] of steps.entries()) {
            await change(model, step, version);
            const { span, page, isLongLived } = step;
            const range = toRange(span);
            const limits = { pageBytesMax: 30, pageLengthMax: page.lengthMax };
            readers.push({
              range,
              reverse: page.reverse,
              values: model.slice(span.from, span.to).filter((value) => value !== null),
              snapshot: engine.openSnapshot(range, { isLongLived }),
              iterator: engine.iterate({ ...range, ...limits, reverse: page.reverse }),
            });
            // The newest snapshot reads first, so that the older ones meet the ranges that it found empty.
            for (const reader of readers.slice(-4).toReversed()) {
              const pairs = await readPageInSteps(reader.snapshot, { ...reader.range, ...page });
              const expected = page.reverse ? reader.values.toReversed() : reader.values;
              expect(listValues(pairs)).to.eql(expected.slice(0, page.lengthMax));
            }
          }
          for (const { snapshot, iterator, values, reverse } of readers) {
            snapshot.close();
            expect(listValues(await readAll(iterator))).to.eql(
              reverse ? values.toReversed() : values,
            );
          }
        },
      ),
      { numRuns: cases(150) },
    ));

  it('shows a key that a task has put outside its declared ranges, as an import does in the key index', async () => {
    startCase();
    const options = { ...toRange({ from: 0, to: 10 }), pageBytesMax: MiB };
    await readAll(engine.iterate(options));
    expect(engine.emptyRanges.trimRange(options)).to.equal(undefined);
    const work = { range: toRange({ from: 20, to: 21 }), writtenRanges: [], bytes: Infinity };
    await engine.runTask(writeTask, { [toText(4)]: 'new' }, work);
    expect(engine.emptyRanges.trimRange(options)).to.deep.include(toRange({ from: 4, to: 5 }));
    expect(listValues(await readAll(engine.iterate(options)))).to.eql(['new']);
  });

  it('takes no page that large values have ended for the end of its range', async () => {
    startCase();
    const batch = engine.batch();
    for (const n of [1, 3, 5]) batch.put(toKey(n), Buffer.alloc(2 * MiB));
    await engine.write(batch, { sync: false });
    for (const reverse of [false, true]) {
      const options = { ...toRange({ from: 0, to: 7 }), reverse, pageBytesMax: MiB };
      expect((await readAll(engine.iterate(options))).length).to.equal(3);
    }
  });

  it('stays within its memory, and keeps the range with the most tombstones', () => {
    const samples = new TombstoneSamples();
    const cache = new EmptyRanges(samples);
    const toLongKey = (n: number): Uint8Array => bytes(`replica1s0${10_000 + n}`.padEnd(1000));
    const queue = { start: toLongKey(0), end: toLongKey(99) };
    for (let n = 0; n < 6000; n += 2) samples.recordDelete(toLongKey(n), 0);
    cache.recordRead(queue, []);
    for (let n = 100; n < 6000; n += 2) {
      cache.recordRead({ start: toLongKey(n), end: toLongKey(n + 1) }, []);
      expect(cache.bytes).to.be.within(1, emptyRangeBytesMax);
    }
    expect(cache.trimRange(queue)).to.equal(undefined);
  });
});
