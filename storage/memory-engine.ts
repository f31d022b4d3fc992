/**
 * An in-memory state engine with fault injection. Tests and simulations use it in place of RocksDB, and so
 * can nodes whose state may be rebuilt from the Raft log.
 */
import { asBuffer, noBytes } from './buffers.js';
import {
  EngineClosed,
  EngineFailure,
  type Engine,
  type EngineBatch,
  type EngineIterator,
  type EngineTask,
  type EngineScan,
  type EngineSnapshot,
  type IterateOptions,
  type TaskOptions,
  type TaskStore,
  type KeyRange,
  type Pair,
  type SnapshotPageOptions,
} from './engine.js';
import { createArrayScan } from './engine-task.js';
import { OperationList, type EngineOperation } from './operation-list.js';

/** Converts a key to a string with the same sort order; latin1 maps each byte to one code unit. */
const keyToString = (key: Uint8Array): string => asBuffer(key).toString('latin1');

const extraUnsortedKeysMax = 1024;

/**
 * A map that sorts its keys lazily, on the next range read. Inserting each new key in order would cost O(n).
 * A range read copies references to the pairs, so later writes do not affect it.
 */
class SortedMap {
  readonly values: Map<string, Pair>;
  /** The sorted keys. The list may include keys that have since been deleted. */
  private sortedKeys: string[] = [];
  /**
   * The keys added since the last sort. The list holds at most about twice as many keys as the map.
   */
  private unsortedKeys: string[] = [];

  constructor(values: Iterable<[string, Pair]> = []) {
    this.values = new Map(values);
    this.unsortedKeys = [...this.values.keys()];
  }

  set(text: string, pair: Pair): void {
    if (!this.values.has(text)) this.unsortedKeys.push(text);
    this.values.set(text, pair);
    // Sort now, so that keys which are repeatedly added and deleted do not accumulate.
    if (this.unsortedKeys.length > 2 * this.values.size + extraUnsortedKeysMax) this.sortKeys();
  }

  delete(text: string): void {
    this.values.delete(text);
  }

  range(
    { start, end, reverse = false }: KeyRange & Partial<SnapshotPageOptions>,
    max = Infinity,
  ): Pair[] {
    if (this.unsortedKeys.length > 0 || this.sortedKeys.length > 2 * this.values.size)
      this.sortKeys();
    const pairs: Pair[] = [];
    const [first, last] = [
      this.findLowerBound(keyToString(start)),
      this.findLowerBound(keyToString(end)),
    ];
    for (let n = 0; n < last - first && pairs.length < max; n++) {
      const pair = this.values.get(this.sortedKeys[reverse ? last - 1 - n : first + n] ?? '');
      if (pair !== undefined) pairs.push(pair);
    }
    return pairs;
  }

  /** Merges the added keys into the sorted list and drops deleted keys. */
  private sortKeys(): void {
    const { sortedKeys, values } = this;
    const added = this.unsortedKeys.sort(compareStrings);
    const merged: string[] = [];
    const addIfLive = (text: string): void => {
      if (merged[merged.length - 1] !== text && values.has(text)) merged.push(text);
    };
    let next = 0;
    for (const key of sortedKeys) {
      for (; next < added.length && (added[next] ?? key) < key; next++)
        addIfLive(added[next] ?? key);
      addIfLive(key);
    }
    for (; next < added.length; next++) addIfLive(added[next] ?? '');
    this.sortedKeys = merged;
    this.unsortedKeys = [];
  }

  /** Returns the position of the first key that is not below `text`, by binary search. */
  private findLowerBound(text: string): number {
    let low = 0;
    let high = this.sortedKeys.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.sortedKeys[middle] ?? '') < text) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

/** Compares strings by code unit, which is byte order for latin1. */
const compareStrings = (a: string, b: string): number => (a < b ? -1 : Number(a > b));

type EngineChange =
  { readonly operations: readonly EngineOperation[] } | { readonly clear: KeyRange };

export class MemoryEngine implements Engine {
  private currentState = new SortedMap();
  /**
   * The state that survives a power failure. `unsyncedChanges` holds the changes made since the
   * last sync.
   */
  private durableState = new SortedMap();
  private unsyncedChanges: EngineChange[] = [];
  private readonly snapshots = new Set<MemorySnapshot>();
  private failure: EngineFailure | undefined;
  private closed = false;
  private nextWriteError: Error | undefined;

  /** Makes the next write fail with `cause`, which breaks the engine. */
  failNextWrite(cause: Error): void {
    this.nextWriteError = cause;
  }

  /** The number of changes that a power failure could lose. */
  get unsyncedLength(): number {
    return this.unsyncedChanges.length;
  }

  /**
   * Simulates a power failure and closes this engine. Returns a new engine with all synced changes and the
   * first `kept` unsynced ones.
   */
  crash(kept = 0): MemoryEngine {
    this.closed = true;
    const after = new MemoryEngine();
    for (const change of this.unsyncedChanges.slice(0, kept))
      applyChange(this.durableState, change);
    after.durableState = this.durableState;
    after.currentState = new SortedMap(this.durableState.values);
    return after;
  }

  async getMany(keys: readonly Uint8Array[]): Promise<readonly (Uint8Array | undefined)[]> {
    this.assertUsable();
    return Promise.resolve(
      keys.map((key) => this.currentState.values.get(keyToString(key))?.value),
    );
  }

  async getManyWithinBytes(
    keys: readonly Uint8Array[],
    bytesMax: number,
  ): Promise<readonly (Uint8Array | undefined | null)[]> {
    let bytes = 0;
    return (await this.getMany(keys)).map((value) => {
      if (bytes > bytesMax) return null;
      bytes += value?.length ?? 0;
      return value;
    });
  }

  iterate(options: IterateOptions): EngineIterator {
    this.assertUsable();
    return new MemoryIterator(this.currentState.range(options), options, () => {
      this.assertUsable();
    });
  }

  openSnapshot(range: KeyRange): EngineSnapshot {
    this.assertUsable();
    const view = new MemorySnapshot(this.currentState, range, {
      check: () => {
        this.assertUsable();
      },
      unregister: () => {
        this.snapshots.delete(view);
      },
    });
    this.snapshots.add(view);
    return view;
  }

  async openScan(range: KeyRange): Promise<EngineScan> {
    this.assertUsable();
    return Promise.resolve(
      createArrayScan(this.currentState.range(range), () => {
        this.assertUsable();
      }),
    );
  }

  async runTask<I, O>(task: EngineTask<I, O>, input: I, { range }: TaskOptions): Promise<O> {
    this.assertUsable();
    const batch = new OperationList();
    const store: TaskStore = {
      read: ({ start, end }) =>
        this.currentState.range({
          start: Buffer.compare(start, range.start) > 0 ? start : range.start,
          end: Buffer.compare(end, range.end) < 0 ? end : range.end,
        }),
      put: (key, value) => {
        batch.put(key, value);
      },
      delete: (key) => {
        batch.delete(key);
      },
    };
    const result = task.run(store, input);
    if (batch.length > 0) await this.write(batch, { sync: false });
    return result;
  }

  batch(): EngineBatch {
    return new OperationList();
  }

  async write(batch: EngineBatch, { sync }: { readonly sync: boolean }): Promise<void> {
    this.assertUsable();
    if (!(batch instanceof OperationList))
      throw new TypeError('the batch belongs to another engine');
    this.throwInjectedFailure();
    // Copy the bytes, because keys and values may be slices of large pooled buffers, which they
    // would keep alive.
    const operations = batch.operations.map(({ key, value }) => ({
      key: Buffer.from(key),
      value: value && Buffer.from(value),
    }));
    this.applyUnsyncedChange({ operations });
    if (sync) this.sync();
    return Promise.resolve();
  }

  async clear(range: KeyRange): Promise<void> {
    this.assertUsable();
    this.throwInjectedFailure();
    this.applyUnsyncedChange({ clear: range });
    return Promise.resolve();
  }

  /** Does nothing, because this engine frees deleted data immediately. */
  reclaimSpace(): Promise<void> {
    return Promise.resolve();
  }

  backlog(): number {
    return 0;
  }

  statistics(): Readonly<Record<string, number>> {
    return { keys: this.currentState.values.size, unsynced: this.unsyncedChanges.length };
  }

  async close(): Promise<void> {
    this.closed = true;
    return Promise.resolve();
  }

  private applyUnsyncedChange(change: EngineChange): void {
    for (const view of this.snapshots) view.copyRangeBeforeWrite();
    this.snapshots.clear();
    applyChange(this.currentState, change);
    this.unsyncedChanges.push(change);
  }

  private sync(): void {
    for (const change of this.unsyncedChanges) applyChange(this.durableState, change);
    this.unsyncedChanges = [];
  }

  private throwInjectedFailure(): void {
    if (this.nextWriteError === undefined) return;
    this.failure = new EngineFailure(`state engine: write failed: ${this.nextWriteError.message}`, {
      cause: this.nextWriteError,
    });
    throw this.failure;
  }

  private assertUsable(): void {
    if (this.closed) throw new EngineClosed('state engine is closed');
    if (this.failure !== undefined) throw this.failure;
  }
}

function applyChange(map: SortedMap, change: EngineChange): void {
  if ('clear' in change) {
    for (const { key } of map.range(change.clear)) map.delete(keyToString(key));
    return;
  }
  for (const { key, value } of change.operations) {
    if (value === undefined) map.delete(keyToString(key));
    else map.set(keyToString(key), { key, value });
  }
}

/** A copy-on-write engine snapshot: it copies its range only if the engine is written before it is closed. */
class MemorySnapshot implements EngineSnapshot {
  private map: SortedMap;
  private isClosed = false;
  private readonly range: KeyRange;
  private readonly engine: { readonly check: () => void; readonly unregister: () => void };

  constructor(map: SortedMap, range: KeyRange, engine: MemorySnapshot['engine']) {
    this.map = map;
    this.range = range;
    this.engine = engine;
  }

  copyRangeBeforeWrite(): void {
    this.map = new SortedMap(
      this.map.range(this.range).map((pair) => [keyToString(pair.key), pair]),
    );
  }

  get(key: Uint8Array): Uint8Array | undefined {
    this.checkOpen();
    return this.map.values.get(keyToString(key))?.value;
  }

  page({ lengthMax, ...range }: SnapshotPageOptions): readonly Pair[] {
    this.checkOpen();
    return this.map.range(range, lengthMax);
  }

  close(): void {
    this.isClosed = true;
    this.engine.unregister();
  }

  private checkOpen(): void {
    this.engine.check();
    if (this.isClosed) throw new EngineClosed('the engine snapshot is closed');
  }
}

class MemoryIterator implements EngineIterator {
  private position = 0;
  private closed = false;
  private readonly pairs: readonly Pair[];
  private readonly options: IterateOptions;
  private readonly assertEngineUsable: () => void;

  constructor(pairs: readonly Pair[], options: IterateOptions, check: () => void) {
    this.pairs = pairs;
    this.options = options;
    this.assertEngineUsable = check;
  }

  async next(): Promise<readonly Pair[]> {
    this.assertEngineUsable();
    if (this.closed) throw new EngineClosed('the iterator is closed');
    const { pageBytesMax, pageLengthMax = Infinity, keysOnly = false } = this.options;
    const page: Pair[] = [];
    let bytes = 0;
    while (this.position < this.pairs.length && page.length < pageLengthMax) {
      const pair = this.pairs[this.position];
      if (pair === undefined) break;
      bytes += pair.key.length + (keysOnly ? 0 : pair.value.length);
      if (page.length > 0 && bytes > pageBytesMax) break;
      page.push(keysOnly ? { key: pair.key, value: noBytes } : pair);
      this.position++;
    }
    return Promise.resolve(page);
  }

  async close(): Promise<void> {
    this.closed = true;
    return Promise.resolve();
  }
}
