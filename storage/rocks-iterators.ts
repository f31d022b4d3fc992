/** The iterators and engine snapshots of the RocksDB engine. */
import type { RocksIterator } from 'rocksdb';
import { compareKeys, noBytes } from './buffers.js';
import {
  EngineClosed,
  fullPageBytesMin,
  isStateDamaged,
  measurePairs,
  type EngineIterator,
  type EngineSnapshot,
  type IterateOptions,
  type KeyRange,
  type Pair,
  type SnapshotOptions,
  type SnapshotPageOptions,
} from './engine.js';
import { toKeyText } from './key-text.js';
import { getNextKey } from './keys.js';
import { countPageKeys, type KeyCount } from './reads/disk-monitor.js';
import type { EmptyRanges } from './reads/empty-ranges.js';
import type { PagePacer } from './reads/page-pacer.js';
import type { TombstoneSamples } from './reads/tombstone-samples.js';
import { UndoLog } from './undo-log.js';

const noOptions = {};
/** The maximum number of pairs per iterator page. The byte limit usually ends a page earlier. */
const pageLengthMax = 1000;
/** The binding takes the length of a page modulo 2^32. */
const bindingLengthMax = 2 ** 32 - 1;

/** Selects whether a RocksDB iterator returns keys, values or both. */
export type PairParts = 'both' | 'keys' | 'values';

/** The calls of the engine that its iterators and snapshots use. */
interface IteratorOwner {
  readonly tombstones: TombstoneSamples;
  readonly emptyRanges: EmptyRanges;
  readonly pagePacer: PagePacer;
  openNativeIterator(
    range: KeyRange,
    reverse: boolean,
    fillCache: boolean,
    parts?: PairParts,
  ): RocksIterator;
  openSeekingIterator(range: KeyRange, reverse: boolean, fillCache: boolean): RocksIterator;
  closeNativeIterator(iterator: RocksIterator): void;
  flushForRead(range: KeyRange): void;
  getSync(key: Uint8Array): Uint8Array | undefined;
  runSnapshotRead<T>(keys: KeyCount<T>, read: () => T, readKey: Uint8Array): T;
  runAsPromise<T>(operation: string, call: () => T, readKey: Uint8Array): Promise<T>;
  unregisterIterator(iterator: RocksEngineIterator): void;
  unregisterSnapshot(view: RocksSnapshot): void;
}

/** The binding returns a page as one list, in which each key is followed by its value. */
type Rows = readonly (Uint8Array | undefined)[];

export function rowsToPairs(rows: Rows): readonly Pair[] {
  const pairs: Pair[] = [];
  for (let n = 0; n + 1 < rows.length; n += 2) {
    const key = rows[n];
    if (key !== undefined) pairs.push({ key, value: rows[n + 1] ?? noBytes });
  }
  return pairs;
}

/**
 * An engine snapshot that reads the live database for as long as it can, because opening an iterator over
 * many deleted keys scans all their tombstones. Its undo log hides later writes until it holds iterators.
 */
export class RocksSnapshot implements EngineSnapshot {
  readonly fullPageBytesMin = fullPageBytesMin;
  private isClosed = false;
  /** The error of all reads, if damage has kept the snapshot from holding iterators. */
  private damage: Error | undefined;
  private heldIterators: readonly [forward: RocksIterator, ...reverse: RocksIterator[]] | undefined;
  private readonly engine: IteratorOwner;
  private undoLog: UndoLog | undefined;
  range: KeyRange;
  readonly options: SnapshotOptions;

  constructor(engine: IteratorOwner, range: KeyRange, options: SnapshotOptions) {
    this.engine = engine;
    this.range = range;
    this.options = options;
  }

  /** Opens a native iterator for each direction, which keeps showing the current state after a change. */
  holdIterators(): void {
    const { fillsCache = true, isForwardOnly = false } = this.options;
    const open = (reverse: boolean): RocksIterator =>
      this.engine.openSeekingIterator(
        reverse ? includeEnd(this.range) : this.range,
        reverse,
        fillsCache,
      );
    if (this.holdsIterators) return;
    try {
      const forward = open(false);
      // If the second iterator does not open, `close` must still find the first.
      this.heldIterators = [forward];
      if (!isForwardOnly) this.heldIterators = [forward, open(true)];
    } catch (error) {
      // Only the reads of this snapshot fail. The write that has triggered this call goes ahead.
      if (!isStateDamaged(error)) throw error;
      this.damage = error;
    }
  }

  get holdsIterators(): boolean {
    return this.heldIterators !== undefined || this.damage !== undefined;
  }

  get undoLogBytes(): number {
    return this.undoLog?.bytes ?? 0;
  }

  /** True if an iterator over the whole snapshot may have to skip many tombstones in one call. */
  get hasManyTombstones(): boolean {
    return this.engine.tombstones.hasMany(this.range);
  }

  narrow(range: KeyRange): void {
    // A snapshot that holds iterators keeps its range, because their bounds are fixed, and they
    // already isolate it from writes.
    if (!this.holdsIterators) this.range = range;
  }

  overlaps({ start, end }: KeyRange): boolean {
    return Buffer.compare(start, this.range.end) < 0 && Buffer.compare(end, this.range.start) > 0;
  }

  covers(key: Uint8Array): boolean {
    return compareKeys(key, this.range.start) >= 0 && compareKeys(key, this.range.end) < 0;
  }

  /** Returns the new size of the undo log in bytes. */
  saveOldValue(key: string, value: Uint8Array | undefined): number {
    (this.undoLog ??= new UndoLog()).add(key, value);
    return this.undoLog.bytes;
  }

  get(key: Uint8Array): Uint8Array | undefined {
    const { heldIterators, undoLog } = this;
    if (!this.covers(key)) return undefined;
    if (undoLog?.values.has(toKeyText(key)) === true) return undoLog.values.get(toKeyText(key));
    return this.runRead(1, () => {
      if (heldIterators === undefined) return this.engine.getSync(key);
      seek(heldIterators[0], key);
      const [first] = rowsToPairs(readRows(heldIterators[0], 1).rows);
      return first !== undefined && Buffer.compare(first.key, key) === 0 ? first.value : undefined;
    });
  }

  page(options: SnapshotPageOptions): readonly Pair[] {
    const steps = this.readSegments(options);
    for (let step = steps.next(); ; step = steps.next()) if (step.done === true) return step.value;
  }

  pageInSteps(options: SnapshotPageOptions): readonly Pair[] | Promise<readonly Pair[]> {
    const { pagePacer } = this.engine;
    const steps = this.readSegments(options);
    const resume = (): readonly Pair[] | Promise<readonly Pair[]> => {
      for (;;) {
        const waiting = pagePacer.yieldIfDue(options);
        if (waiting !== undefined) return waiting.then(resume);
        const step = pagePacer.measureRead(options, () => steps.next());
        if (step.done === true) return step.value;
      }
    };
    return resume();
  }

  /** Reads a page, one segment in each step; see tombstone-samples.ts. */
  private *readSegments(page: SnapshotPageOptions): Generator<void, readonly Pair[]> {
    const near = page.reverse === true ? 'end' : 'start';
    // Held iterators run past the page's own range, where another slot may have many tombstones.
    if (this.holdsIterators && this.hasManyTombstones) return this.readSparseRange(page);
    let splitKey = this.findSplitKey(page);
    if (splitKey === undefined) return this.readRange(page);
    let pairs = this.readRange(endPageAt(page, splitKey));
    while (splitKey !== undefined && !isFullPage(pairs, page)) {
      yield;
      const lengthMax = page.lengthMax - pairs.length;
      const rest: SnapshotPageOptions = { ...page, [near]: splitKey, lengthMax };
      splitKey = this.findSplitKey(rest);
      pairs = pairs.concat(this.readSparseRange(endPageAt(rest, splitKey)));
    }
    return pairs;
  }

  /**
   * Returns the key at which a page's first segment ends, or undefined if it has only one. A segment
   * has known empty ranges only at its ends, where they cost nothing.
   */
  private findSplitKey(page: SnapshotPageOptions): Uint8Array | undefined {
    // Held iterators have fixed bounds, so they would not stop at the end of a segment.
    if (this.holdsIterators) return undefined;
    const { emptyRanges, tombstones } = this.engine;
    const trimmed = emptyRanges.trimRange(page);
    if (trimmed === undefined) return undefined;
    const emptyFrom = emptyRanges.findSplitKey(trimmed);
    return tombstones.findSplitKey(endPageAt(trimmed, emptyFrom)) ?? emptyFrom;
  }

  /**
   * Reads a range that may consist mostly of tombstones. A reverse read first tries to get all of it
   * going forward, which skips them 16 times faster.
   */
  private readSparseRange(page: SnapshotPageOptions): readonly Pair[] {
    if (page.reverse !== true) return this.readRange(page);
    const forward = { ...page, reverse: false, mayOmitKeys: false, lengthMax: page.lengthMax + 1 };
    const pairs = this.readRange(forward);
    return isFullPage(pairs, forward) ? this.readRange(page) : pairs.toReversed();
  }

  private readRange(options: SnapshotPageOptions): readonly Pair[] {
    return this.undoLog?.readPage(options, (page) => this.readPage(page)) ?? this.readPage(options);
  }

  private readPage(options: SnapshotPageOptions): readonly Pair[] {
    const { reverse = false } = options;
    if (reverse && this.options.isForwardOnly === true)
      throw new Error('a forward-only engine snapshot was read in reverse');
    const held = this.heldIterators?.[reverse ? 1 : 0];
    if (held !== undefined) return this.runRead(countPageKeys, () => readHeldPage(held, options));
    // Flush before the read is timed, so that the flush is not mistaken for a slow disk.
    this.engine.flushForRead(options);
    return this.runRead(countPageKeys, () => this.readLivePage(options));
  }

  /** Reads a page of the current state, and tells the cache of empty ranges what it has found. */
  private readLivePage(options: SnapshotPageOptions): readonly Pair[] {
    const { emptyRanges } = this.engine;
    const page = emptyRanges.trimRange(options);
    if (page === undefined) return [];
    const { reverse = false, lengthMax, mayOmitKeys = false } = page;
    const parts = page.mayOmitValues === true ? 'keys' : 'both';
    const pairs =
      mayOmitKeys && !reverse
        ? this.readValuesFirst(page)
        : rowsToPairs(this.readLiveRows(page, lengthMax, parts));
    // A full page proves nothing beyond its last key, and nothing at all if it has omitted its keys.
    const last = isFullPage(pairs, page) ? pairs.at(-1)?.key : undefined;
    if (last?.length === 0) return pairs;
    if (reverse) emptyRanges.recordRead(endPageAt(page, last), pairs.toReversed());
    else emptyRanges.recordRead(endPageAt(page, last && getNextKey(last)), pairs);
    return pairs;
  }

  /** Reads a page's values. Its keys are read too only if it has fewer than `lengthMax` pairs. */
  private readValuesFirst(page: SnapshotPageOptions): readonly Pair[] {
    const rows = this.readLiveRows(page, page.lengthMax, 'values');
    const isShort = rows.length > 0 && rows.length < 2 * page.lengthMax;
    const keys = isShort ? this.readLiveRows(page, rows.length / 2, 'keys') : rows;
    const pairs: Pair[] = [];
    for (let n = 0; n < keys.length; n += 2)
      pairs.push({ key: keys[n] ?? noBytes, value: rows[n + 1] ?? noBytes });
    return pairs;
  }

  private readLiveRows(page: SnapshotPageOptions, length: number, parts: PairParts): Rows {
    const iterator = this.engine.openNativeIterator(
      page,
      page.reverse ?? false,
      this.options.fillsCache ?? true,
      parts,
    );
    try {
      return readRows(iterator, length).rows;
    } finally {
      this.engine.closeNativeIterator(iterator);
    }
  }

  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.undoLog = undefined;
    for (const iterator of this.heldIterators ?? []) this.engine.closeNativeIterator(iterator);
    this.engine.unregisterSnapshot(this);
  }

  private runRead<T>(keys: KeyCount<T>, read: () => T): T {
    // Check for a closed snapshot here, because an exception from the binding would fail the whole
    // engine permanently.
    if (this.isClosed) throw new EngineClosed('the engine snapshot is closed');
    if (this.damage !== undefined) throw this.damage;
    return this.engine.runSnapshotRead(keys, read, this.range.start);
  }
}

/** Moves the bound at which the read of a page ends to `key`, if there is one. */
export function endPageAt(
  page: SnapshotPageOptions,
  key: Uint8Array | undefined,
): SnapshotPageOptions {
  if (key === undefined) return page;
  return page.reverse === true ? { ...page, start: key } : { ...page, end: key };
}

/** Returns the maximum number of pairs in one page of an iterator. */
export function getPageLength(options: IterateOptions): number {
  return Math.min(options.pageLengthMax ?? pageLengthMax, pageLengthMax);
}

/** Returns true if a page has reached one of its limits, so that its range may have further pairs. */
function isFullPage(pairs: readonly Pair[], { lengthMax }: SnapshotPageOptions): boolean {
  return pairs.length >= lengthMax || measurePairs(pairs) > fullPageBytesMin;
}

/** An iterator whose read has failed has no position, and must not advance before its next seek. */
const readErrors = new WeakMap<RocksIterator, unknown>();

/** Moves an iterator to `target`. The binding refuses an empty target, so the lowest key stands for it. */
export function seek(iterator: RocksIterator, target: Uint8Array): void {
  readErrors.delete(iterator);
  iterator._seekSync(target.length === 0 ? Buffer.of(0) : target);
}

/** Reads up to `length` pairs. The binding stops after the pair that takes them beyond its byte limit. */
export function readRows(
  iterator: RocksIterator,
  length: number,
): ReturnType<RocksIterator['_nextvSync']> {
  if (readErrors.has(iterator)) throw readErrors.get(iterator);
  try {
    const page = iterator._nextvSync(Math.min(length, bindingLengthMax), noOptions);
    // The caller would mistake an empty page for the end of the range.
    if (page.rows.length === 0 && !page.finished)
      throw new Error('the iterator returned an empty page before its end');
    return page;
  } catch (error) {
    readErrors.set(iterator, error);
    throw error;
  }
}

/** Widens the range of a held reverse iterator, because the binding cannot seek to an exclusive bound. */
function includeEnd({ start, end }: KeyRange): KeyRange {
  return { start, end: getNextKey(end) };
}

/** Reads a page from a held iterator, whose bounds are those of the whole snapshot. */
function readHeldPage(iterator: RocksIterator, page: SnapshotPageOptions): readonly Pair[] {
  const { start, end, reverse = false, lengthMax } = page;
  if (end.length === 0) return [];
  seek(iterator, reverse ? end : start);
  // A reverse seek lands on the end key if that exists, so such a read needs one more pair.
  const { rows, finished } = readRows(iterator, lengthMax + (reverse ? 1 : 0));
  let pairs = rowsToPairs(rows);
  if (reverse && pairs[0] !== undefined && Buffer.compare(pairs[0].key, end) === 0) {
    pairs = pairs.slice(1);
    // The pair at the end key is no part of the page, so its bytes must not end the page.
    if (!finished && !isFullPage(pairs, page))
      pairs = pairs.concat(rowsToPairs(readRows(iterator, lengthMax - pairs.length).rows));
  }
  const last = pairs.findLastIndex(({ key }) =>
    reverse ? Buffer.compare(key, start) >= 0 : Buffer.compare(key, end) < 0,
  );
  return pairs.slice(0, Math.min(last + 1, lengthMax));
}

export class RocksEngineIterator implements EngineIterator {
  private finished = false;
  private closing: Promise<void> | undefined;
  private readonly nativeIterator: RocksIterator;
  private readonly options: IterateOptions;
  private readonly engine: IteratorOwner;

  constructor(nativeIterator: RocksIterator, options: IterateOptions, engine: IteratorOwner) {
    this.nativeIterator = nativeIterator;
    this.options = options;
    this.engine = engine;
  }

  next(): Promise<readonly Pair[]> {
    // Check for a closed iterator here, because an exception from the binding would fail the whole
    // engine permanently.
    if (this.closing !== undefined)
      return Promise.reject(new EngineClosed('the iterator is closed'));
    const readPage = (): readonly Pair[] => {
      if (this.finished) return [];
      const { rows, finished } = readRows(this.nativeIterator, getPageLength(this.options));
      this.finished = finished;
      return rowsToPairs(rows);
    };
    return this.engine.runAsPromise('iterate', readPage, this.options.start);
  }

  close(): Promise<void> {
    this.closing ??= this.nativeIterator.close().finally(() => {
      this.engine.unregisterIterator(this);
    });
    return this.closing;
  }
}
