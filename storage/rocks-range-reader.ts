/**
 * Reads key ranges from one RocksDB iterator, and so from one point in time. The reader keeps the
 * last page, so that a range which starts in or right after it needs no seek. A task can therefore
 * ask for thousands of small adjacent ranges, such as slots, at the cost of one sequential read.
 */
import type { RocksIterator, RocksLevel } from 'rocksdb';
import { asBuffer } from './buffers.js';
import { findFirstAtOrAfter } from './engine-task.js';
import type { KeyRange, Pair, RangeReader } from './engine.js';
import { getNextKey } from './keys.js';
import { readRows, rowsToPairs, seek } from './rocks-iterators.js';

const pageBytesMax = 256 * 1024;
/** The first page after a seek is short, because the range may be short. */
const pageLengthMin = 2;
/** Pages double in length up to this limit. */
const pageLengthMax = 1024;

/** Wraps an error of the binding, which must break the engine, unlike an exception of a task. */
export class BindingError extends Error {}

/** Runs a call of the binding, and wraps its exception in a BindingError. */
export function callBinding<T>(call: () => T): T {
  try {
    return call();
  } catch (cause) {
    throw new BindingError('RocksDB reported an error', { cause });
  }
}

/** The pairs that the iterator returned last. No other key lies between `start` and the last of them. */
interface Page {
  readonly start: Uint8Array;
  readonly pairs: readonly Pair[];
  readonly isLast: boolean;
}

export class RocksRangeReader implements RangeReader {
  private readonly db: RocksLevel;
  private readonly iterator: RocksIterator;
  private readonly firstKey: Uint8Array;
  private page: Page | undefined;
  private pageLength = pageLengthMin;

  constructor(db: RocksLevel, { start, end }: KeyRange) {
    this.db = db;
    this.firstKey = start;
    this.iterator = callBinding(() =>
      db.iterator({
        gte: asBuffer(start),
        lt: asBuffer(end),
        keyEncoding: 'buffer',
        valueEncoding: 'buffer',
        highWaterMarkBytes: pageBytesMax,
        // Bulk work must not evict the hot blocks from the cache.
        fillCache: false,
      }),
    );
  }

  *read({ start, end }: KeyRange): Generator<Pair, void, void> {
    // A seek before the iterator's lower bound would move it to its end.
    let from = Buffer.compare(start, this.firstKey) < 0 ? this.firstKey : start;
    while (Buffer.compare(from, end) < 0) {
      const { pairs, isLast } = this.findPage(from);
      yield* pairs.slice(findFirstAtOrAfter(pairs, from), findFirstAtOrAfter(pairs, end));
      const last = pairs.at(-1);
      if (isLast || last === undefined) return;
      from = getNextKey(last.key);
    }
  }

  lookUpLatest(keys: readonly Uint8Array[]): readonly (Uint8Array | undefined | null)[] {
    const options = { highWaterMarkBytes: pageBytesMax, fillCache: false };
    return callBinding(() => this.db._getManySync(keys, options));
  }

  close(): void {
    this.iterator._closeSync();
    this.db.detachResource(this.iterator);
  }

  /** Returns a page that holds the first pair at or after `key`, if there is one. */
  private findPage(key: Uint8Array): Page {
    const { page, iterator } = this;
    const last = page?.pairs.at(-1);
    const position = last === undefined ? this.firstKey : getNextKey(last.key);
    const order = Buffer.compare(key, position);
    if (page !== undefined && Buffer.compare(key, page.start) >= 0 && (order < 0 || page.isLast))
      return page;
    const needsSeek = order !== 0 || page?.isLast === true;
    this.pageLength = needsSeek ? pageLengthMin : Math.min(2 * this.pageLength, pageLengthMax);
    this.page = callBinding(() => {
      if (needsSeek) seek(iterator, key);
      const { rows, finished } = readRows(iterator, this.pageLength);
      return { start: Buffer.from(key), pairs: rowsToPairs(rows), isLast: finished };
    });
    return this.page;
  }
}
