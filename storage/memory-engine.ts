/**
 * An in-memory state engine with fault injection. Tests and simulations use it in place of RocksDB, and so
 * can nodes whose state may be rebuilt from the Raft log.
 *
 * Except in those nodes, it uses all the freedom of the engine's contract (engine-variation.ts), and
 * throws at every read whose result the contract leaves undefined.
 */
import { asBuffer, noBytes } from './buffers.js';
import {
  EngineClosed,
  EngineFailure,
  heldBytesMax,
  fullPageBytesMin,
  rejectWith,
  StateDamaged,
  type DamageHandler,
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
  type LookupResults,
  type Pair,
  type SnapshotOptions,
  type SnapshotPageOptions,
} from './engine.js';
import { createArrayScan } from './engine-task.js';
import { EngineVariation } from './engine-variation.js';
import { getNextKey } from './keys.js';
import { OperationList, type EngineOperation } from './operation-list.js';

/** Converts a key to a string with the same sort order; latin1 maps each byte to one code unit. */
const keyToString = (key: Uint8Array): string => asBuffer(key).toString('latin1');

const copyBytes = (bytes: Uint8Array): Buffer => Buffer.from(bytes);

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
  private failure: Error | undefined;
  private handleDamage: DamageHandler = (damage) => damage;
  /** Reads of these ranges fail, whatever is written there later. */
  private badBlocks: readonly KeyRange[] = [];
  private closed = false;
  private nextWriteError: Error | undefined;
  private refusal: Error | undefined;
  private roomBytes = Infinity;
  private readonly variation: EngineVariation | undefined;

  /** With `'steady'`, the engine always reads as much as it may, and checks nothing. */
  constructor(variation: EngineVariation | 'steady' = new EngineVariation(1)) {
    this.variation = variation === 'steady' ? undefined : variation;
  }

  /** Makes the next write fail with `cause`, which breaks the engine. */
  failNextWrite(cause: Error): void {
    this.nextWriteError = cause;
  }

  /** Makes every read that touches `range` fail, also after a crash. */
  addBadBlock(range: KeyRange): void {
    this.badBlocks = [...this.badBlocks, range];
  }

  get hasBadBlocks(): boolean {
    return this.badBlocks.length > 0;
  }

  /**
   * Makes the engine read-only until its next crash, as a compaction does that meets a bad block. It then
   * accepts `roomBytes` of unsynced writes.
   */
  failCompaction(roomBytes = heldBytesMax): void {
    if (this.isReadOnly) return;
    this.roomBytes = roomBytes;
    const damage = (this.refusal = new StateDamaged('a compaction has met a bad block'));
    this.refusal = this.handleDamage(damage);
  }

  get isReadOnly(): boolean {
    return this.refusal !== undefined;
  }

  setDamageHandler(handler: DamageHandler): void {
    this.handleDamage = handler;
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
    const after = new MemoryEngine(this.variation ?? 'steady');
    for (const change of this.unsyncedChanges.slice(0, kept))
      applyChange(this.durableState, change);
    after.badBlocks = this.badBlocks;
    after.durableState = this.durableState;
    after.currentState = new SortedMap(this.durableState.values);
    return after;
  }

  async getMany(keys: readonly Uint8Array[]): Promise<readonly (Uint8Array | undefined)[]> {
    return Promise.resolve(this.lookUp(keys));
  }

  private lookUp(keys: readonly Uint8Array[]): (Uint8Array | undefined)[] {
    this.assertUsable();
    if (this.hasBadBlocks)
      for (const key of keys) this.assertReadable({ start: key, end: getNextKey(key) });
    return keys.map((key) => this.currentState.values.get(keyToString(key))?.value);
  }

  getManyWithinBytes(
    keys: readonly Uint8Array[],
    bytesMax: number,
  ): LookupResults | Promise<LookupResults> {
    let values: (Uint8Array | undefined | null)[];
    try {
      values = this.lookUp(keys);
    } catch (error) {
      return rejectWith(error);
    }
    const plan = this.variation?.planLookup(keys.length, bytesMax) ?? { first: 0, bytesMax };
    let bytes = 0;
    for (let n = 0; n < values.length; n++) {
      const at = (plan.first + n) % values.length;
      if (n > 0 && bytes >= plan.bytesMax) values[at] = null;
      bytes += values[at]?.length ?? 0;
    }
    return values;
  }

  iterate(options: IterateOptions): EngineIterator {
    this.assertUsable();
    return new MemoryIterator(this.currentState.range(options), options, this.variation, () => {
      this.assertUsable();
      this.assertReadable(options);
    });
  }

  openSnapshot(range: KeyRange, options: SnapshotOptions = {}): EngineSnapshot {
    this.assertUsable();
    const view = new MemorySnapshot(this.currentState, range, options, {
      variation: this.variation,
      check: () => {
        this.assertUsable();
      },
      assertReadable: (part) => this.assertReadable(part),
      unregister: () => {
        this.snapshots.delete(view);
      },
    });
    this.snapshots.add(view);
    return view;
  }

  async openScan(range: KeyRange): Promise<EngineScan> {
    this.assertUsable();
    const lookUpLatest = (keys: readonly Uint8Array[]): (Uint8Array | undefined | null)[] =>
      keys.map((key) =>
        this.variation?.flipCoin() === true
          ? null
          : this.currentState.values.get(keyToString(key))?.value,
      );
    const assertUsable = (): void => {
      this.assertUsable();
      this.assertReadable(range);
    };
    const scan = createArrayScan(this.currentState.range(range), assertUsable, { lookUpLatest });
    return Promise.resolve({
      run: async (task, input) => this.pass(await scan.run(task, this.pass(input))),
      close: () => scan.close(),
    });
  }

  async runTask<I, O>(task: EngineTask<I, O>, input: I, options: TaskOptions): Promise<O> {
    this.assertUsable();
    const { range, writtenRanges = [range] } = options;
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
    const result = this.pass(task.run(store, this.pass(input)));
    if (batch.length === 0) return result;
    if (this.refusal !== undefined) throw this.refusal;
    // A snapshot outside `writtenRanges` may see the writes, so a variation lets it skip its copy.
    const exposed = [...this.snapshots].filter(
      (view) =>
        !writtenRanges.some((each) => view.overlaps(each)) && this.variation?.flipCoin() === true,
    );
    for (const view of exposed) this.snapshots.delete(view);
    const written = this.write(batch, { sync: false });
    for (const view of exposed) this.snapshots.add(view);
    await written;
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
    if (this.refusal !== undefined && (sync || this.roomBytes <= 0)) throw this.refusal;
    this.roomBytes -= batch.bytes;
    // Copy the bytes, because keys and values may be slices of large pooled buffers, which they
    // would keep alive. RocksDB's write buffer keeps the caller's bytes, so a variation may too.
    const keep = this.variation?.flipCoin() === true ? asBuffer : copyBytes;
    const operations = batch.operations.map(({ key, value }) => ({
      key: keep(key),
      value: value && keep(value),
    }));
    this.applyUnsyncedChange({ operations });
    if (sync) this.sync();
    return Promise.resolve();
  }

  async clear(range: KeyRange): Promise<void> {
    this.assertUsable();
    this.throwInjectedFailure();
    if (this.refusal !== undefined) throw this.refusal;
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

  private pass<T>(value: T): T {
    return this.variation === undefined ? value : this.variation.passBetweenThreads(value);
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

  private assertReadable({ start, end }: KeyRange): void {
    const overlaps = (block: KeyRange): boolean =>
      Buffer.compare(start, block.end) < 0 && Buffer.compare(end, block.start) > 0;
    if (this.badBlocks.some(overlaps))
      throw this.handleDamage(new StateDamaged('a read has met a bad block', start));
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

interface SnapshotOwner {
  readonly variation: EngineVariation | undefined;
  /** Throws if the engine is closed or has failed. */
  readonly check: () => void;
  /** Throws if the range has a bad block. */
  readonly assertReadable: (range: KeyRange) => void;
  readonly unregister: () => void;
}

/** A copy-on-write engine snapshot: it copies its range only if the engine is written before it is closed. */
class MemorySnapshot implements EngineSnapshot {
  readonly fullPageBytesMin: number;
  private map: SortedMap;
  private isClosed = false;
  private isNarrowed = false;
  private range: KeyRange;
  private readonly options: SnapshotOptions;
  private readonly engine: SnapshotOwner;

  constructor(map: SortedMap, range: KeyRange, options: SnapshotOptions, engine: SnapshotOwner) {
    this.fullPageBytesMin = engine.variation?.fullPageBytesMin ?? fullPageBytesMin;
    this.map = map;
    this.range = range;
    this.options = options;
    this.engine = engine;
  }

  overlaps({ start, end }: KeyRange): boolean {
    return Buffer.compare(start, this.range.end) < 0 && Buffer.compare(end, this.range.start) > 0;
  }

  copyRangeBeforeWrite(): void {
    this.map = new SortedMap(
      this.map.range(this.range).map((pair) => [keyToString(pair.key), pair]),
    );
  }

  get(key: Uint8Array): Uint8Array | undefined {
    this.checkOpen();
    this.engine.assertReadable({ start: key, end: getNextKey(key) });
    const { start, end } = this.range;
    if (Buffer.compare(key, start) >= 0 && Buffer.compare(key, end) < 0)
      return this.map.values.get(keyToString(key))?.value;
    if (this.isNarrowed && this.engine.variation !== undefined)
      throw new RangeError('a key outside the range of a narrowed engine snapshot was read');
    return undefined;
  }

  page(options: SnapshotPageOptions): readonly Pair[] {
    this.checkOpen();
    this.engine.assertReadable(options);
    const pairs = this.map.range(options, options.lengthMax);
    const { variation } = this.engine;
    if (variation === undefined) return pairs;
    this.checkPage(options);
    return variation.varyPage(pairs, options);
  }

  pageInSteps(options: SnapshotPageOptions): readonly Pair[] | Promise<readonly Pair[]> {
    if (this.engine.variation?.flipCoin() !== true) return this.page(options);
    return Promise.resolve().then(() => this.page(options));
  }

  narrow(range: KeyRange): void {
    this.range = range;
    this.isNarrowed = true;
  }

  close(): void {
    this.isClosed = true;
    this.engine.unregister();
  }

  private checkPage({ start, end, reverse, lengthMax }: SnapshotPageOptions): void {
    if (Buffer.compare(start, this.range.start) < 0 || Buffer.compare(end, this.range.end) > 0)
      throw new RangeError('a page reaches beyond the range of its engine snapshot');
    if (reverse === true && this.options.isForwardOnly === true)
      throw new Error('a forward-only engine snapshot was read in reverse');
    if (lengthMax < 1 || Math.floor(lengthMax) !== lengthMax)
      throw new RangeError(`the length of a page must be a positive integer, not ${lengthMax}`);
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
  private readonly variation: EngineVariation | undefined;
  private readonly assertEngineUsable: () => void;

  constructor(
    pairs: readonly Pair[],
    options: IterateOptions,
    variation: EngineVariation | undefined,
    check: () => void,
  ) {
    this.variation = variation;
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
      const isOverLimit = bytes > pageBytesMax;
      if (isOverLimit && page.length > 0 && this.variation?.flipCoin() !== true) break;
      page.push(keysOnly ? { key: pair.key, value: noBytes } : pair);
      this.position++;
      if (isOverLimit || this.variation?.endsPage(bytes) === true) break;
    }
    return Promise.resolve(page);
  }

  async close(): Promise<void> {
    this.closed = true;
    return Promise.resolve();
  }
}
