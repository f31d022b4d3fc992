/**
 * The state engine on RocksDB. This is the only file that uses the native binding.
 *
 * The asynchronous interface is implemented with the binding's synchronous calls. An unsynced put costs 4 us
 * and a read 8 us, while an asynchronous read costs 45 us of CPU and, on a corrupt file, throws an uncaught
 * exception and never settles. This class also adds two guarantees that the binding lacks: `close` first
 * closes open iterators, and a failed write breaks the engine permanently.
 */
import { join } from 'node:path';
import rocksdb from 'rocksdb';
import type { RocksBatch, RocksIterator, RocksLevel } from 'rocksdb';
import {
  EngineClosed,
  EngineFailure,
  type Engine,
  type EngineBatch,
  type EngineIterator,
  type EngineSnapshot,
  type IterateOptions,
  type KeyRange,
  type Pair,
  type SnapshotPageOptions,
} from './engine.js';
import { findLockHolder } from './lock-holder.js';
import { OperationList } from './operation-list.js';
import { RecordCache } from './record-cache.js';

const noOptions = {};
const emptyValue = new Uint8Array();
/** The maximum number of pairs per iterator page. The byte limit usually ends a page earlier. */
const pageLengthMax = 1000;
/**
 * RocksDB flushes once this many memtables are full. The value is the binding's
 * `min_write_buffer_number_to_merge`.
 */
const memtablesPerFlush = 2;
/** The approximate size limit of one page read from an engine snapshot. */
const snapshotPageBytes = 1024 * 1024;
/** A key that no replica uses, because all replica keys start with a longer prefix. */
const unusedKey = Buffer.of(0xff);
/** The number of dummy deletes per batch in `reclaimSpace`. One batch takes about 5 ms. */
const dummyDeletesPerBatch = 2000;
/** The default number of levels in RocksDB. */
const lsmLevelCount = 7;
/**
 * RocksDB sleeps inside a write once one of these properties reaches its limit: `level0_slowdown_writes_trigger`,
 * `soft_pending_compaction_bytes_limit`, and one less than the binding's `max_write_buffer_number`.
 */
const writeStallLimits = [
  ['rocksdb.num-files-at-level0', 20],
  ['rocksdb.estimate-pending-compaction-bytes', 64 * 2 ** 30],
  ['rocksdb.num-immutable-mem-table', 5],
] as const;

/** A native batch keeps its memory, so it is not reused after a write larger than this. */
const reusableBatchBytesMax = 1024 * 1024;

/** The result of a key lookup: the value, undefined if the key is absent, or null if it was not read. */
type LookupResult = Uint8Array | undefined | null;

export interface RocksEngineOptions {
  /** The directory of the database. It is created if missing. */
  readonly directory: string;
  /** The memory for memtables and block cache, half for each. It must be at least 8 MiB. */
  readonly memoryBytesMax: number;
  /** The size of the record cache, in addition to `memoryBytesMax`. Undefined disables the cache. */
  readonly recordCacheBytes?: number;
}

/** Thrown when another running process has locked the engine's directory. */
export class EngineLocked extends Error {
  override readonly name = 'EngineLocked';
}

export class RocksEngine implements Engine {
  private readonly db: RocksLevel;
  private readonly directory: string;
  private readonly iterators = new Set<RocksEngineIterator>();
  private readonly snapshots = new Set<RocksSnapshot>();
  private readonly cache: RecordCache | undefined;
  /** The native batch, which is reused because creating one costs more than a small write. */
  private nativeBatch: RocksBatch | undefined;
  private failure: EngineFailure | undefined;
  /** True if data was deleted since the last call of `reclaimSpace`. */
  private hasUnreclaimedDeletes = false;
  private closed = false;

  private constructor(db: RocksLevel, { directory, recordCacheBytes }: RocksEngineOptions) {
    this.db = db;
    this.cache = recordCacheBytes === undefined ? undefined : new RecordCache(recordCacheBytes);
    this.directory = directory;
  }

  /**
   * Opens the database. Throws EngineLocked if another process has the directory open, and
   * EngineFailure for any other failure. Both errors name the directory.
   */
  static async open(options: RocksEngineOptions): Promise<RocksEngine> {
    const { directory, memoryBytesMax } = options;
    const db = new rocksdb.RocksLevel(directory, {
      createIfMissing: true,
      keyEncoding: 'buffer',
      valueEncoding: 'buffer',
      // RocksDB may keep six memtables, each a quarter of this budget. A third of our memory as the
      // budget therefore limits them to half of our memory.
      memtableMemoryBudget: Math.floor(memoryBytesMax / 3),
      // The binding stores the size in 32 bits, so 4 GiB would wrap to 0 and disable the cache.
      cacheSize: Math.min(Math.floor(memoryBytesMax / 2), 2 ** 32 - 1),
      cacheIndexAndFilterBlocks: true,
      compaction: 'level',
      compression: true,
      // WAL compression is on by default but 1.4 times slower, and the WAL is too short-lived to need it.
      walCompression: false,
      // Enables bloom filters and a hash index in blocks, which make point reads 20 % faster.
      optimize: 'point-lookup',
      parallelism: 2,
    });
    try {
      await db.open();
    } catch (error) {
      throw createOpenError(directory, error);
    }
    return new RocksEngine(db, options);
  }

  getMany(keys: readonly Uint8Array[]): Promise<readonly (Uint8Array | undefined)[]> {
    return this.runAsPromise('read', () =>
      this.readUncachedKeys(
        keys,
        keys.map((key) => this.readCache(key)),
      ),
    );
  }

  getManyWithinBytes(
    keys: readonly Uint8Array[],
    bytesMax: number,
  ): Promise<readonly LookupResult[]> {
    return this.runAsPromise('read', () => {
      const values: LookupResult[] = [];
      let missed: Uint8Array[] = [];
      let bytesLeft = bytesMax;
      // RocksDB reads up to 32 values before it checks the byte limit, and a 1 MiB value costs 6 ms. Start
      // with few keys, so that large values are detected early.
      for (let count = 4; values.length < keys.length && bytesLeft > 0; count *= 8) {
        let at = values.length;
        while (missed.length < count && bytesLeft > 0) {
          const key = keys[values.length];
          if (key === undefined) break;
          const value = this.readCache(key);
          values.push(value);
          if (value === null) missed.push(key);
          bytesLeft -= value?.length ?? 0;
        }
        if (missed.length === 0) break;
        for (const value of this.readFromDatabase(missed, {
          highWaterMarkBytes: Math.max(1, bytesLeft),
        })) {
          at = values.indexOf(null, at);
          values[at++] = value;
          bytesLeft -= value?.length ?? 0;
        }
        missed = [];
      }
      while (values.length < keys.length) values.push(null);
      return values;
    });
  }

  private readCache(key: Uint8Array): LookupResult {
    return this.cache === undefined ? null : this.cache.get(key);
  }

  /**
   * Reads the keys whose value is still null, in several calls if the values exceed the binding's 2 GiB
   * limit.
   */
  private readUncachedKeys(
    keys: readonly Uint8Array[],
    values: readonly LookupResult[],
  ): readonly (Uint8Array | undefined)[] {
    const left = keys.filter((_, n) => values[n] === null);
    const rest =
      left.length === 0 ? [] : this.readUncachedKeys(left, this.readFromDatabase(left, noOptions));
    let next = 0;
    return values.map((value) => (value === null ? rest[next++] : value));
  }

  /** Reads keys from RocksDB and caches them. `null` means not read; treating it as absent would lose data. */
  private readFromDatabase(
    keys: readonly Uint8Array[],
    options: { readonly highWaterMarkBytes?: number },
  ): readonly LookupResult[] {
    const values = this.db._getManySync(keys, options);
    if (values.length !== keys.length || (keys.length > 0 && values.every((v) => v === null)))
      throw new Error(`a read of ${keys.length} keys returned no result`);
    keys.forEach((key, n) => {
      const value = values[n];
      if (value !== null) this.cache?.add(key, value);
    });
    return values;
  }

  iterate(options: IterateOptions): EngineIterator {
    this.assertUsable();
    const { start, end, reverse = false, pageBytesMax, keysOnly = false } = options;
    const nativeBatch = this.db.iterator({
      gte: start,
      lt: end,
      reverse,
      values: !keysOnly,
      keyEncoding: 'buffer',
      valueEncoding: 'buffer',
      highWaterMarkBytes: pageBytesMax,
      // A full scan must not evict the hot blocks from the cache.
      fillCache: false,
    });
    const iterator = new RocksEngineIterator(nativeBatch, options, this);
    this.iterators.add(iterator);
    return iterator;
  }

  openSnapshot(range: KeyRange, { fillsCache = true } = {}): EngineSnapshot {
    this.assertUsable();
    const view = new RocksSnapshot(this, range, fillsCache);
    this.snapshots.add(view);
    return view;
  }

  /** Opens a native iterator for synchronous use. Close it with `closeNativeIterator`. */
  openNativeIterator(
    { start, end }: KeyRange,
    reverse: boolean,
    fillCache: boolean,
  ): RocksIterator {
    return this.db.iterator({
      gte: start,
      // A reverse seek to an exclusive upper bound finds nothing in this binding, so make the bound
      // inclusive.
      ...(reverse ? { lte: end } : { lt: end }),
      reverse,
      keyEncoding: 'buffer',
      valueEncoding: 'buffer',
      highWaterMarkBytes: snapshotPageBytes,
      fillCache,
    });
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    const value = this.readCache(key);
    return value === null ? (this.readFromDatabase([key], noOptions)[0] ?? undefined) : value;
  }

  batch(): EngineBatch {
    return new OperationList();
  }

  write(batch: EngineBatch, options: { readonly sync: boolean }): Promise<void> {
    return this.runAsPromise('write', () => {
      if (!(batch instanceof OperationList))
        throw new TypeError('the batch belongs to another engine');
      this.pinSnapshots();
      const nativeBatch = (this.nativeBatch ??= this.db.batch());
      // Detach the batch, because the database would otherwise keep a reference to it until an
      // asynchronous close.
      this.db.detachResource(nativeBatch);
      // Updating the cache before the write is safe, because the engine serves nothing after a failed write.
      for (const { key, value } of batch.operations) {
        this.cache?.update(key, value);
        if (value === undefined) {
          nativeBatch._del(key, noOptions);
          this.hasUnreclaimedDeletes ||= key !== unusedKey;
        } else nativeBatch._put(key, value, noOptions);
      }
      nativeBatch._writeSync(options);
      nativeBatch._clear();
      if (batch.bytes > reusableBatchBytesMax) this.nativeBatch = undefined;
    });
  }

  async clear({ start, end }: KeyRange): Promise<void> {
    this.assertUsable();
    this.pinSnapshots();
    try {
      // The binding deletes synchronously within this call, so no read can refill the cache in between.
      this.cache?.clear();
      await this.db.clear({ gte: start, lt: end, keyEncoding: 'buffer' });
    } catch (error) {
      throw this.fail('clear', error);
    }
    this.hasUnreclaimedDeletes = true;
  }

  /**
   * Forces a flush, so that compaction can free the space of deleted data. Deletes reach an SST
   * file only when two memtables are full, and the binding has no flush call. So this method fills
   * the memtables with deletes of an unused key. Each delete costs 3 bytes of WAL and about 30
   * bytes of memory. With default settings, the whole call takes one CPU second.
   */
  async reclaimSpace(pause: () => Promise<void>): Promise<void> {
    if (!this.hasUnreclaimedDeletes) return;
    this.hasUnreclaimedDeletes = false;
    for (let before = 0; ; await pause()) {
      this.assertUsable();
      const full = Number(this.db.getProperty('rocksdb.num-immutable-mem-table'));
      // Wait for a flush that is already running, because it may not include the newest deletes.
      if (full >= memtablesPerFlush) continue;
      if (full < before) return;
      before = full;
      const dummyBatch = this.batch();
      for (let n = 0; n < dummyDeletesPerBatch; n++) dummyBatch.delete(unusedKey);
      await this.write(dummyBatch, { sync: false });
    }
  }

  backlog(): number {
    if (this.closed) return 0;
    return Math.max(
      ...writeStallLimits.map(([name, limit]) => Number(this.db.getProperty(name)) / limit),
    );
  }

  statistics(): Readonly<Record<string, number>> {
    if (this.closed) return {};
    const names = [
      'estimate-num-keys',
      'cur-size-all-mem-tables',
      'block-cache-usage',
      'total-sst-files-size',
      'block-cache-capacity',
      'num-immutable-mem-table',
      'estimate-table-readers-mem',
      'compaction-pending',
      'estimate-pending-compaction-bytes',
      'num-running-compactions',
      'num-running-flushes',
      'actual-delayed-write-rate',
      'background-errors',
      'is-write-stopped',
      ...Array.from({ length: lsmLevelCount }, (_, db) => `num-files-at-level${db}`),
    ];
    return {
      ...Object.fromEntries(
        names.map((name) => [name, Number(this.db.getProperty(`rocksdb.${name}`))]),
      ),
      'record-cache-hits': this.cache?.hits ?? 0,
      'record-cache-misses': this.cache?.misses ?? 0,
    };
  }

  async close(): Promise<void> {
    if (this.closed) return;
    this.closed = true;
    // Close all iterators first, because the binding's close can wait for them indefinitely.
    for (const view of this.snapshots) view.close();
    await Promise.all([...this.iterators].map((iterator) => iterator.close()));
    await this.db.close();
  }

  unregisterIterator(iterator: RocksEngineIterator): void {
    this.iterators.delete(iterator);
  }

  unregisterSnapshot(view: RocksSnapshot): void {
    this.snapshots.delete(view);
  }

  /**
   * Makes all open engine snapshots capture the current state, so that they do not see the coming
   * write. Called before every write.
   */
  private pinSnapshots(): void {
    for (const view of this.snapshots) view.pin();
  }

  /** Closes an iterator that `openNativeIterator` returned. */
  closeNativeIterator(iterator: RocksIterator): void {
    iterator._closeSync();
    this.db.detachResource(iterator);
  }

  /**
   * Runs a synchronous binding call and returns its result as a promise. If the call throws, the
   * engine fails permanently.
   */
  runAsPromise<T>(operation: string, call: () => T): Promise<T> {
    try {
      return Promise.resolve(this.runSync(operation, call));
    } catch (error) {
      return Promise.reject(error instanceof Error ? error : new Error(String(error)));
    }
  }

  /**
   * Runs a synchronous binding call. If the call throws, the engine fails permanently and throws
   * EngineFailure.
   */
  runSync<T>(operation: string, call: () => T): T {
    this.assertUsable();
    try {
      return call();
    } catch (error) {
      throw this.fail(operation, error);
    }
  }

  private fail(operation: string, cause: unknown): EngineFailure {
    const text = describeError(cause);
    const remedy = isTooManyOpenFilesError(text)
      ? fileLimitRemedy
      : 'if the files are damaged, remove the data directory and add the node as a new one: the other replicas have the data';
    this.failure ??= new EngineFailure(
      `state engine in ${this.directory}: ${operation} failed: ${text}. The node stops; ${remedy}`,
      { cause },
    );
    return this.failure;
  }

  private assertUsable(): void {
    if (this.closed) throw new EngineClosed(`state engine in ${this.directory} is closed`);
    if (this.failure !== undefined) throw this.failure;
  }
}

const isTooManyOpenFilesError = (text: string): boolean => text.includes('Too many open files');

/**
 * The remedy for "too many open files". RocksDB keeps every SST file open, and creates fewer,
 * larger files if it has more memory.
 */
export const fileLimitRemedy =
  'allow this process more open files (systemd: LimitNOFILE, shell: ulimit -n), or give it a larger ' +
  '--engine-memory-mib, with which tables are larger and fewer';

function describeError(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause instanceof Error ? `${error.message}: ${error.cause.message}` : error.message;
}

function createOpenError(directory: string, error: unknown): Error {
  const text = describeError(error);
  if (/\block (file|hold)\b/i.test(text)) {
    const pid = findLockHolder(join(directory, 'LOCK'));
    const holder = pid === undefined ? 'another process' : `another process (pid ${pid})`;
    return new EngineLocked(
      `data directory: ${directory} is in use by ${holder}: stop the node that runs there, or ` +
        'give this one a directory of its own (--data-directory)',
      { cause: error },
    );
  }
  let remedy = '';
  if (/no space left|quota exceeded/i.test(text))
    remedy = '. The disk (or quota) is full: free space there, then start the node again';
  else if (isTooManyOpenFilesError(text)) remedy = `: ${fileLimitRemedy}`;
  return new EngineFailure(`state engine in ${directory} cannot be opened: ${text}${remedy}`, {
    cause: error,
  });
}

function rowsToPairs(rows: readonly (Uint8Array | undefined)[]): readonly Pair[] {
  const pairs: Pair[] = [];
  for (let n = 0; n + 1 < rows.length; n += 2) {
    const key = rows[n];
    if (key !== undefined) pairs.push({ key, value: rows[n + 1] ?? emptyValue });
  }
  return pairs;
}

/**
 * An engine snapshot that reads the live database until the next write, and only then pins native iterators.
 * This is faster, because opening an iterator over many deleted keys scans all their tombstones.
 */
class RocksSnapshot implements EngineSnapshot {
  private isClosed = false;
  private pinnedIterators: readonly [forward: RocksIterator, reverse: RocksIterator] | undefined;
  private readonly engine: RocksEngine;
  private readonly range: KeyRange;
  private readonly fillsCache: boolean;

  constructor(engine: RocksEngine, range: KeyRange, fillsCache: boolean) {
    this.engine = engine;
    this.range = range;
    this.fillsCache = fillsCache;
  }

  /** Pins the current state with two native iterators, because the database is about to change. */
  pin(): void {
    const { engine, range, fillsCache } = this;
    this.pinnedIterators ??= [
      engine.openNativeIterator(range, false, fillsCache),
      engine.openNativeIterator(range, true, fillsCache),
    ];
  }

  get(key: Uint8Array): Uint8Array | undefined {
    const { pinnedIterators, range } = this;
    if (Buffer.compare(key, range.start) < 0 || Buffer.compare(key, range.end) >= 0)
      return undefined;
    return this.runRead(() => {
      if (pinnedIterators === undefined) return this.engine.getSync(key);
      const [first] = seekAndReadPage(pinnedIterators[0], key, 1);
      return first !== undefined && Buffer.compare(first.key, key) === 0 ? first.value : undefined;
    });
  }

  page({ start, end, reverse = false, lengthMax }: SnapshotPageOptions): readonly Pair[] {
    const found = this.runRead(() => {
      // A reverse read may include the exclusive end key, so read one extra pair.
      const length = lengthMax + (reverse ? 1 : 0);
      if (this.pinnedIterators !== undefined)
        return seekAndReadPage(
          this.pinnedIterators[reverse ? 1 : 0],
          reverse ? end : start,
          length,
        );
      const iterator = this.engine.openNativeIterator({ start, end }, reverse, this.fillsCache);
      try {
        return rowsToPairs(iterator._nextvSync(length, noOptions).rows);
      } finally {
        this.engine.closeNativeIterator(iterator);
      }
    });
    return found
      .filter(({ key }) => Buffer.compare(key, end) < 0 && Buffer.compare(key, start) >= 0)
      .slice(0, lengthMax);
  }

  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    for (const iterator of this.pinnedIterators ?? []) this.engine.closeNativeIterator(iterator);
    this.engine.unregisterSnapshot(this);
  }

  private runRead<T>(read: () => T): T {
    // Check for a closed snapshot here, because an exception from the binding would fail the whole
    // engine permanently.
    if (this.isClosed) throw new EngineClosed('the engine snapshot is closed');
    return this.engine.runSync('read', read);
  }
}

function seekAndReadPage(
  iterator: RocksIterator,
  from: Uint8Array,
  length: number,
): readonly Pair[] {
  iterator._seekSync(from);
  return rowsToPairs(iterator._nextvSync(length, noOptions).rows);
}

class RocksEngineIterator implements EngineIterator {
  private finished = false;
  private closing: Promise<void> | undefined;
  private readonly nativeIterator: RocksIterator;
  private readonly options: IterateOptions;
  private readonly engine: RocksEngine;

  constructor(nativeIterator: RocksIterator, options: IterateOptions, engine: RocksEngine) {
    this.nativeIterator = nativeIterator;
    this.options = options;
    this.engine = engine;
  }

  next(): Promise<readonly Pair[]> {
    // Check for a closed iterator here, because an exception from the binding would fail the whole
    // engine permanently.
    if (this.closing !== undefined)
      return Promise.reject(new EngineClosed('the iterator is closed'));
    return this.engine.runAsPromise('iterate', () => {
      if (this.finished) return [];
      const size = Math.min(this.options.pageLengthMax ?? pageLengthMax, pageLengthMax);
      const { rows, finished } = this.nativeIterator._nextvSync(size, noOptions);
      this.finished = finished;
      // The caller would mistake an empty page for the end of the range.
      if (rows.length === 0 && !finished)
        throw new Error('the iterator returned an empty page before its end');
      return rowsToPairs(rows);
    });
  }

  close(): Promise<void> {
    this.closing ??= this.nativeIterator.close().finally(() => {
      this.engine.unregisterIterator(this);
    });
    return this.closing;
  }
}
