import { expect } from 'chai';
import fc from 'fast-check';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { MiB } from '../../../src/runtime/bytes.js';
import {
  instanceRange,
  KeyKind,
  RocksEngine,
  slotKey,
  type EngineTask,
  type Pair,
} from '../../../storage/index.js';
import { undoLogBytesMax } from '../../../storage/open-snapshots.js';

const prefix = Buffer.alloc(8, 1);
const slot = { slot: 7, instance: 0 };
const range = instanceRange(prefix, slot);
const keyCount = 24;
const toKey = (n: number): Uint8Array => slotKey(prefix, slot, KeyKind.element, Buffer.of(10 * n));
const toHex = (bytes?: Uint8Array): string | undefined =>
  bytes && Buffer.from(bytes).toString('hex');
const formatPair = ({ key, value }: Pair): string => `${toHex(key)}=${toHex(value)}`;

type Change = readonly [key: number, value: Uint8Array | undefined];

const anyKey = fc.nat(keyCount - 1);
const anyValue = fc.option(fc.uint8Array({ maxLength: 2 }), { nil: undefined, freq: 2 });
const anyStep = fc.record({
  changes: fc.array(fc.tuple(anyKey, anyValue)),
  clearsRange: fc.nat(9).map((n) => n === 0),
  from: anyKey,
  width: fc.integer({ min: 1, max: keyCount }),
  lengthMax: fc.integer({ min: 1, max: 8 }),
  reverse: fc.boolean(),
});

describe('D81: a RocksDB snapshot within one slot', () => {
  let directory: string;
  let engine: RocksEngine;
  const countIterators = (): number => engine.statistics()['iterators-opened'] ?? 0;

  async function write(changes: readonly Change[]): Promise<void> {
    const batch = engine.batch();
    for (const [n, value] of changes)
      if (value === undefined) batch.delete(toKey(n));
      else batch.put(toKey(n), value);
    await engine.write(batch, { sync: false });
  }

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-undo-'));
    engine = await RocksEngine.open({
      directory,
      memoryBytesMax: 256 * MiB,
      recordCacheBytes: MiB,
    });
  });

  afterEach(async () => {
    await engine.close();
    rmSync(directory, { recursive: true });
  });

  it('keeps its keys and pages through any writes, also if a range is cleared between them', async () => {
    const anyState = fc.array(anyValue, { minLength: keyCount, maxLength: keyCount });
    await fc.assert(
      fc.asyncProperty(anyState, fc.array(anyStep), async (state, steps) => {
        await write([...state.entries()]);
        const view = engine.openSnapshot(range);
        for (const { changes, clearsRange, from, width, lengthMax, reverse } of steps) {
          await write(changes);
          if (clearsRange) await engine.clear({ start: toKey(from), end: toKey(from + 1) });
          const to = Math.min(from + width, keyCount);
          const expected = state.flatMap((value, n) =>
            value && n >= from && n < to ? formatPair({ key: toKey(n), value }) : [],
          );
          if (reverse) expected.reverse();
          const page = view.page({ start: toKey(from), end: toKey(to), lengthMax, reverse });
          expect(page.map(formatPair)).to.deep.equal(expected.slice(0, lengthMax));
          expect(state.map((_, n) => toHex(view.get(toKey(n))))).to.deep.equal(
            state.map((value) => toHex(value)),
          );
        }
        view.close();
      }),
    );
  });

  it('opens iterators only for a task that may write in its range', async () => {
    await write([[0, Buffer.of(1)]]);
    const view = engine.openSnapshot(range);
    const deleteKeys: EngineTask<readonly Uint8Array[], void> = {
      module: import.meta.url,
      name: 'deleteKeys',
      run: (store, keys) => keys.forEach((key) => store.delete(key)),
    };
    const otherSlot = instanceRange(prefix, { slot: 8, instance: 0 });
    await engine.runTask(deleteKeys, [], { range, writtenRanges: [], bytes: 0 });
    await engine.runTask(deleteKeys, [otherSlot.start], { range: otherSlot, bytes: 0 });
    expect(countIterators()).to.equal(0);
    await engine.runTask(deleteKeys, [toKey(0)], {
      range,
      writtenRanges: [otherSlot, range],
      bytes: 0,
    });
    expect(toHex(view.get(toKey(0)))).to.equal('01');
  });

  it('opens no iterator over its whole range until its undo log is full', async () => {
    const large = Buffer.alloc(undoLogBytesMax / 2);
    await write([0, 1, 2].map((n) => [n, large]));
    const view = engine.openSnapshot(range);
    await write([[0, undefined]]);
    expect(countIterators()).to.equal(0);
    await write([1, 2].map((n) => [n, undefined]));
    expect(countIterators()).to.equal(2);
    for (const n of [0, 1, 2]) expect(view.get(toKey(n))?.length).to.equal(large.length);
    view.close();
  });
});
