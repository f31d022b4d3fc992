/** The contract tests of the state engine, which run against both RocksDB and the memory engine. */
import { expect } from 'chai';
import fc from 'fast-check';
import {
  EngineClosed,
  fullPageBytesMin,
  type Engine,
  type KeyRange,
  type Pair,
} from '../../../storage/index.js';

export const bytes = (text: string): Uint8Array => Buffer.from(text, 'latin1');
export const everything: KeyRange = { start: bytes(''), end: bytes('\xff\xff\xff') };
const manyBytes = 1 << 20;

export async function put(
  engine: Engine,
  pairs: Readonly<Record<string, string>>,
  sync = false,
): Promise<void> {
  const batch = engine.batch();
  for (const [key, value] of Object.entries(pairs)) batch.put(bytes(key), bytes(value));
  await engine.write(batch, { sync });
}

const textOf = (value: Uint8Array | undefined): string | undefined =>
  value === undefined ? undefined : Buffer.from(value).toString('latin1');

const shown = ({ key, value }: Pair): string => `${textOf(key)}=${textOf(value)}`;

export async function get(engine: Engine, key: string): Promise<string | undefined> {
  const [value] = await engine.getMany([bytes(key)]);
  return textOf(value);
}

/** Reads a range page by page, and returns its pairs as `key=value`. */
export async function list(
  engine: Engine,
  options: Partial<Parameters<Engine['iterate']>[0]> = {},
): Promise<readonly string[]> {
  const iterator = engine.iterate({ ...everything, pageBytesMax: manyBytes, ...options });
  const found: string[] = [];
  try {
    for (let page = await iterator.next(); page.length > 0; page = await iterator.next()) {
      found.push(...page.map(shown));
    }
  } finally {
    await iterator.close();
  }
  return found;
}

async function rejection(promise: Promise<unknown>): Promise<unknown> {
  return promise.then(
    () => undefined,
    (reason: unknown) => reason,
  );
}

/** Keys with this prefix lie in one slot, whose snapshots RocksDB preserves with an undo log. */
const slot = 'replica1s1';

/** Each of these changes makes a snapshot of RocksDB read in another way. */
const changesAfterSnapshot: Readonly<Record<string, (engine: Engine) => Promise<void>>> = {
  'without a later change': () => Promise.resolve(),
  'after a write': (engine) => put(engine, { [`${slot}b`]: 'changed' }),
  'after a range delete': (engine) => engine.clear(everything),
};

/** Defines the tests. `open` returns a new, empty engine each time, and also cleans it up. */
export function engineContract(open: () => Promise<Engine>): void {
  const using = async (run: (engine: Engine) => Promise<void>): Promise<void> => {
    const engine = await open();
    try {
      await run(engine);
    } finally {
      await engine.close();
    }
  };

  it('returns values in the order of the requested keys, and undefined for missing ones', () =>
    using(async (engine) => {
      await put(engine, { a: '1', b: '', c: '3' });
      const values = await engine.getMany(['c', 'x', 'a', 'b', 'c'].map(bytes));
      expect(values.map(textOf)).to.deep.equal(['3', undefined, '1', '', '3']);
      expect(await engine.getMany([])).to.deep.equal([]);
    }));

  it('stops a multi-key read at a byte limit, and reports which keys it has not read', () =>
    using(async (engine) => {
      const keys = Array.from({ length: 100 }, (_, n) => bytes(`k${n}`));
      const batch = engine.batch();
      for (const key of keys) batch.put(key, Buffer.alloc(1000, 7));
      await engine.write(batch, { sync: false });
      const asked = [...keys, bytes('nobody')];
      const some = await engine.getManyWithinBytes(asked, 10_500);
      expect(some.length).to.equal(101);
      expect(some.filter((value) => value?.byteLength === 1000).length).to.equal(11);
      for (const bytesMax of [0, 1]) {
        const values = await engine.getManyWithinBytes(asked, bytesMax);
        expect(values.some((value) => value !== null)).to.equal(true);
      }
      expect(await engine.getManyWithinBytes(asked, manyBytes)).to.deep.equal(
        await engine.getMany(asked),
      );
      expect(await engine.getManyWithinBytes([], 1)).to.deep.equal([]);
    }));

  it('applies the operations of a batch in order, so that the last write to a key wins', () =>
    using(async (engine) => {
      const batch = engine.batch();
      batch.put(bytes('a'), bytes('1'));
      batch.delete(bytes('a'));
      batch.put(bytes('b'), bytes('1'));
      batch.put(bytes('b'), bytes('22'));
      batch.delete(bytes('nobody'));
      expect(batch.length).to.equal(5);
      expect(batch.bytes).to.equal(2 + 1 + 2 + 3 + 6);
      await engine.write(batch, { sync: false });
      expect(await list(engine)).to.deep.equal(['b=22']);
    }));

  it('writes no part of a batch before write(), and accepts an empty batch', () =>
    using(async (engine) => {
      const batch = engine.batch();
      batch.put(bytes('a'), bytes('1'));
      expect(await get(engine, 'a')).to.equal(undefined);
      await engine.write(engine.batch(), { sync: true });
      await engine.write(batch, { sync: true });
      expect(await get(engine, 'a')).to.equal('1');
    }));

  it('iterates over a key range in byte order, forwards and in reverse', () =>
    using(async (engine) => {
      await put(engine, { '\x00': '0', a: '1', 'a\x00': '2', ab: '3', b: '4', '\xff': '5' });
      const range = { start: bytes('a'), end: bytes('b') };
      expect(await list(engine)).to.deep.equal([
        '\x00=0',
        'a=1',
        'a\x00=2',
        'ab=3',
        'b=4',
        '\xff=5',
      ]);
      expect(await list(engine, range)).to.deep.equal(['a=1', 'a\x00=2', 'ab=3']);
      expect(await list(engine, { ...range, reverse: true })).to.deep.equal([
        'ab=3',
        'a\x00=2',
        'a=1',
      ]);
      expect(await list(engine, { start: bytes('x'), end: bytes('x') })).to.deep.equal([]);
    }));

  it('iterates in pages of about the requested byte size, each with at least one record', () =>
    using(async (engine) => {
      const pairs = Object.fromEntries(
        Array.from({ length: 50 }, (_, i) => [`k${String(i).padStart(2, '0')}`, 'v'.repeat(100)]),
      );
      await put(engine, pairs);
      const sizes = async (pageBytesMax: number, pageLengthMax = 1000): Promise<number[]> => {
        const iterator = engine.iterate({ ...everything, pageBytesMax, pageLengthMax });
        const lengths: number[] = [];
        for (let page = await iterator.next(); page.length > 0; page = await iterator.next()) {
          lengths.push(page.length);
        }
        await iterator.close();
        return lengths;
      };
      expect(await sizes(1)).to.deep.equal(Array(50).fill(1));
      expect(await sizes(manyBytes, 20)).to.deep.equal([20, 20, 10]);
      const pages = await sizes(1030);
      expect(pages.reduce((sum, length) => sum + length)).to.equal(50);
      expect(Math.max(...pages)).to.be.within(9, 11);
    }));

  it('can iterate over keys without their values', () =>
    using(async (engine) => {
      await put(engine, { a: '1', b: '2' });
      expect(await list(engine, { keysOnly: true })).to.deep.equal(['a=', 'b=']);
    }));

  it('iterates over the data as it was when the iterator was opened', () =>
    using(async (engine) => {
      await put(engine, { a: '1', b: '2', c: '3' });
      const iterator = engine.iterate({ ...everything, pageBytesMax: 1 });
      const first = await iterator.next();
      await put(engine, { a: 'new', aa: 'new' });
      const batch = engine.batch();
      batch.delete(bytes('b'));
      await engine.write(batch, { sync: false });
      await engine.clear({ start: bytes('c'), end: bytes('d') });
      const rest = [await iterator.next(), await iterator.next(), await iterator.next()];
      await iterator.close();
      expect([first, ...rest].flat().map(shown)).to.deep.equal(['a=1', 'b=2', 'c=3']);
      expect(await list(engine)).to.deep.equal(['a=new', 'aa=new']);
    }));

  it('reads a point-in-time snapshot by key and in pages from both ends', () =>
    using(async (engine) => {
      await put(engine, { a: '1', b: '2', c: '3', d: '4', e: '5' });
      const view = engine.openSnapshot({ start: bytes('b'), end: bytes('e') });
      await put(engine, { b: 'changed', bb: 'new' });
      await engine.clear({ start: bytes('c'), end: bytes('d') });
      const page = (from: string, to: string, reverse: boolean, lengthMax = 9): readonly string[] =>
        view.page({ start: bytes(from), end: bytes(to), reverse, lengthMax }).map(shown);
      const get = (key: string): string | undefined => textOf(view.get(bytes(key)));
      expect(['a', 'b', 'bb', 'c', 'cc', 'e'].map(get)).to.deep.equal([
        undefined,
        '2',
        undefined,
        '3',
        undefined,
        undefined,
      ]);
      expect(page('b', 'e', false)).to.deep.equal(['b=2', 'c=3', 'd=4']);
      expect(page('b', 'e', true, 2)).to.deep.equal(['d=4', 'c=3']);
      expect(page('bb', 'd', false)).to.deep.equal(['c=3']);
      expect(page('b', 'd', true)).to.deep.equal(['c=3', 'b=2']);
      expect(page('cc', 'cd', true)).to.deep.equal([]);
      view.close();
      view.close();
      expect(() => view.get(bytes('b'))).to.throw(EngineClosed);
    }));

  it('omits keys only from a full page, even if large values end a page early', () =>
    using(async (engine) => {
      const large = 'x'.repeat(manyBytes);
      await put(engine, { a: '1', b: '', c: '3', d: large, e: large, f: large });
      const view = engine.openSnapshot(everything);
      const page = (from: string, to: string, lengthMax: number): readonly Pair[] =>
        view.page({ start: bytes(from), end: bytes(to), lengthMax, mayOmitKeys: true });
      for (const written of ['before', 'after']) {
        expect(page('a', 'd', 2).map(({ value }) => textOf(value))).to.deep.equal(['1', '']);
        expect(page('b', 'd', 3).map(shown), written).to.deep.equal(['b=', 'c=3']);
        expect(page('aa', 'b', 3)).to.deep.equal([]);
        const keys = page('d', 'g', 4).map(({ key }) => textOf(key));
        expect(keys.join('')).to.match(/^d(ef?)?$/);
        await put(engine, { a: 'changed', bb: 'new' });
      }
      view.close();
    }));

  for (const [state, change] of Object.entries(changesAfterSnapshot))
    it(`D540: does not count the pair at the end key toward a reverse page, ${state}`, () =>
      using(async (engine) => {
        const small = { [`${slot}a`]: '1', [`${slot}b`]: '2', [`${slot}c`]: '3' };
        const [start, end] = [bytes(`${slot}a`), bytes(`${slot}d`)];
        const expected = [`${slot}c=3`, `${slot}b=2`, `${slot}a=1`];
        for (const endBytes of [fullPageBytesMin + 1, manyBytes - 20, manyBytes + 1]) {
          await put(engine, { ...small, [`${slot}d`]: 'x'.repeat(endBytes) });
          expect(await list(engine, { start, end, reverse: true })).to.deep.equal(expected);
          const views = [end, bytes(`${slot}z`)].map((to) =>
            engine.openSnapshot({ start, end: to }),
          );
          await change(engine);
          for (const view of views) {
            for (const lengthMax of [1, 3, 9, Infinity])
              expect(view.page({ start, end, reverse: true, lengthMax }).map(shown)).to.deep.equal(
                expected.slice(0, lengthMax),
              );
            view.close();
          }
        }
      }));

  it('D540: continues a reverse page below a large pair that is newer than the snapshot', () =>
    using(async (engine) => {
      await put(engine, { [`${slot}a`]: '1', [`${slot}c`]: '3' });
      const range = { start: bytes(`${slot}a`), end: bytes(`${slot}z`) };
      const view = engine.openSnapshot(range);
      await put(engine, { [`${slot}b`]: 'x'.repeat(2 * manyBytes) });
      const page = view.page({ ...range, reverse: true, lengthMax: 9 });
      expect(page.map(shown)).to.deep.equal([`${slot}c=3`, `${slot}a=1`]);
    }));

  it('D26: deletes a key range at once, and keeps later writes to it', () =>
    using(async (engine) => {
      await put(engine, { a: '1', b: '2', bb: '3', c: '4' });
      await engine.clear({ start: bytes('b'), end: bytes('c') });
      expect(await list(engine)).to.deep.equal(['a=1', 'c=4']);
      await put(engine, { b: 'again' });
      expect(await list(engine)).to.deep.equal(['a=1', 'b=again', 'c=4']);
    }));

  it('stores keys and values of any bytes and up to 1 MB', () =>
    using(async (engine) => {
      const key = Buffer.alloc(5000, 0xff);
      const value = Buffer.alloc(1 << 20, 7);
      const batch = engine.batch();
      batch.put(key, value);
      await engine.write(batch, { sync: false });
      const [found] = await engine.getMany([key]);
      expect(Buffer.from(found ?? []).equals(value)).to.equal(true);
    }));

  it('can be closed twice, and with open iterators and operations in progress', async () => {
    const engine = await open();
    await put(engine, { a: '1', b: '2' });
    const iterators = Array.from({ length: 20 }, () =>
      engine.iterate({ ...everything, pageBytesMax: 1 }),
    );
    await iterators[0]?.next();
    const begun = [
      put(engine, { c: '3' }),
      engine.getMany([bytes('a')]),
      engine.clear({ start: bytes('x'), end: bytes('y') }),
    ];
    await Promise.all([engine.close(), engine.close()]);
    for (const operation of begun) await rejection(operation);
    await Promise.all(iterators.map((iterator) => iterator.close()));
  });

  it('rejects every call after close with EngineClosed', async () => {
    const engine = await open();
    const iterator = engine.iterate({ ...everything, pageBytesMax: 1 });
    await engine.close();
    const later = [
      engine.getMany([bytes('a')]),
      put(engine, { a: '1' }),
      engine.clear(everything),
      iterator.next(),
    ];
    for (const operation of later) {
      expect(await rejection(operation)).to.be.instanceOf(EngineClosed);
    }
    expect(() => engine.iterate({ ...everything, pageBytesMax: 1 })).to.throw(EngineClosed);
    expect(engine.statistics()).to.be.an('object');
  });

  it('behaves like a sorted map for any sequence of batches, clears and scans', () =>
    fc.assert(
      fc.asyncProperty(fc.array(step, { maxLength: 30 }), (steps) =>
        using(async (engine) => {
          const model = new Map<string, string>();
          for (const each of steps) await runStep(engine, model, each);
        }),
      ),
      { numRuns: 40 },
    ));
}

// ---- the model

const key = fc.stringMatching(/^[a-d\x00\xff]{1,3}$/);

type Step =
  | { readonly kind: 'write'; readonly writes: readonly (readonly [string, string | null])[] }
  | { readonly kind: 'clear' | 'scan' | 'scanBack'; readonly start: string; readonly end: string };

const step: fc.Arbitrary<Step> = fc.oneof(
  fc.record({
    kind: fc.constant('write' as const),
    writes: fc.array(fc.tuple(key, fc.option(fc.stringMatching(/^[x-z]{0,4}$/))), {
      maxLength: 6,
    }),
  }),
  fc.record({
    kind: fc.constantFrom('clear' as const, 'scan' as const, 'scanBack' as const),
    start: key,
    end: key,
  }),
);

const inRange = (text: string, start: string, end: string): boolean =>
  Buffer.compare(bytes(text), bytes(start)) >= 0 && Buffer.compare(bytes(text), bytes(end)) < 0;

async function runStep(engine: Engine, model: Map<string, string>, each: Step): Promise<void> {
  if (each.kind === 'write') {
    const batch = engine.batch();
    for (const [text, value] of each.writes) {
      if (value === null) {
        batch.delete(bytes(text));
        model.delete(text);
      } else {
        batch.put(bytes(text), bytes(value));
        model.set(text, value);
      }
    }
    await engine.write(batch, { sync: each.writes.length % 2 === 0 });
    return;
  }
  const { kind, start, end } = each;
  const range = { start: bytes(start), end: bytes(end) };
  if (Buffer.compare(range.start, range.end) > 0) return;
  if (kind === 'clear') {
    await engine.clear(range);
    for (const text of Array.from(model.keys())) if (inRange(text, start, end)) model.delete(text);
    return;
  }
  const expected = [...model]
    .filter(([text]) => inRange(text, start, end))
    .sort(([a], [b]) => Buffer.compare(bytes(a), bytes(b)))
    .map(([text, value]) => `${text}=${value}`);
  if (kind === 'scanBack') expected.reverse();
  expect(await list(engine, { ...range, reverse: kind === 'scanBack' })).to.deep.equal(expected);
}
