/**
 * The point reads of the RocksDB engine, and prefetching for a slow disk.
 *
 * Reads are synchronous while they are quick. Once they wait for the disk, reader threads first
 * load the blocks in parallel, and the event loop then reads the records from the block cache.
 *
 * Invariant: every value is read on the event loop, and all values of one call in one synchronous
 * step. For example, if a key is overwritten while a thread loads it, the caller and the
 * record cache get the new value, because the thread's copy is discarded.
 */
import { setImmediate as nextTick } from 'node:timers/promises';
import type { RocksLevel } from 'rocksdb';
import type { SnapshotPageOptions } from '../engine.js';
import { cachedBytesMax, type RecordCache } from '../record-cache.js';
import { WorkerPool } from '../worker-pool.js';
import type { WriteBuffer } from '../write-buffer.js';
import { DiskMonitor } from './disk-monitor.js';
import { encodeKey, loadKeys, loadPage } from './prefetch-functions.js';
import { RoundQueue } from './round-queue.js';

/** The result of a key lookup: the value, undefined if the key is absent, or null if it was not read. */
export type LookupResult = Uint8Array | undefined | null;

const noOptions = {};
/** The number of disk reads in flight. Threads mostly sleep, so this need not follow the cores. */
const readerThreadsMax = 8;
/** A large read is prefetched in rounds of this many keys, so that other reads get their turn. */
const keysPerRound = 8 * readerThreadsMax;
/**
 * Further rounds wait their turn. Otherwise the threads could run so far ahead of a busy event loop
 * that blocks are evicted before it reads them.
 */
const keysInFlightMax = 2 * keysPerRound;
/** A thread serves its calls in order, so small rounds must wait in the fair queue and not there. */
const roundsInFlightMax = 4 * readerThreadsMax;
/**
 * The first RocksDB call of a read has few keys, to detect large values early: RocksDB reads up to
 * 32 values before it checks the byte limit, and a 1 MiB value costs 6 ms.
 */
const keysPerFirstCall = 4;
/** These limits bound how long the event loop waits for a disk that has just become slow. */
const keysPerCall = 32;
const keysPerSuspiciousCall = 4;
/**
 * Only this many keys per event-loop tick get the disk monitor's time allowance, which adds up to
 * 100 ms. If later keys wait for the disk at all, threads load the rest.
 */
const keysWithAllowanceMax = 400;
const sliceMs = 5;

export interface RocksReadsOptions {
  readonly cache: RecordCache | undefined;
  /** The writes that RocksDB does not have yet. */
  readonly buffer: WriteBuffer;
  /** Reports a failure to the engine, and returns the error to throw. A read passes its first key. */
  readonly fail: (operation: string, cause: unknown, readKey?: Uint8Array) => Error;
  /** Throws if the engine has failed. */
  readonly assertIntact: () => void;
}

export class RocksReads {
  readonly monitor = new DiskMonitor();
  urgentKeysLoaded = 0;
  private readonly db: RocksLevel;
  private readonly cache: RecordCache | undefined;
  private readonly options: RocksReadsOptions;
  private readonly pool: WorkerPool;
  private keysInFlight = 0;
  private roundsInFlight = 0;
  /** The rounds that wait for room among those in flight. Each read has at most one. */
  private readonly waitingRounds = new RoundQueue();
  private prefetchesInFlight = 0;
  /** The number of keys that all reads of this event-loop tick have looked up in RocksDB. */
  private keysThisTick = 0;
  private sliceStartMs: number | undefined;
  private onPrefetchesDone: (() => void) | undefined;

  constructor(db: RocksLevel, options: RocksReadsOptions) {
    this.db = db;
    this.cache = options.cache;
    this.options = options;
    this.pool = new WorkerPool({
      db,
      sizeMax: readerThreadsMax,
      startsGradually: true,
      onDeath: (cause) => options.fail('a reader thread', cause),
    });
  }

  get threadCount(): number {
    return this.pool.threadCount;
  }

  get threadStartFailures(): number {
    return this.pool.startFailures;
  }

  readKey(key: Uint8Array): Uint8Array | undefined {
    const value = this.readFromMemory(key);
    return value === null ? (this.readFromDatabase([key], noOptions)[0] ?? undefined) : value;
  }

  readAllKeys(keys: readonly Uint8Array[]): readonly (Uint8Array | undefined)[] {
    return this.readUncachedKeys(
      keys,
      keys.map((key) => this.readFromMemory(key)),
    );
  }

  /** Reads keys up to about `bytesMax` bytes of values. Returns undefined instead of waiting for a slow disk. */
  readUnlessDiskIsSlow(
    keys: readonly Uint8Array[],
    bytesMax: number,
  ): readonly LookupResult[] | undefined {
    const { monitor } = this;
    const values: LookupResult[] = [];
    const isComplete = this.readInto(values, keys, bytesMax, (missed, highWaterMarkBytes) => {
      if (monitor.isDiskSlow) return undefined;
      const read = (): readonly LookupResult[] =>
        this.readFromDatabase(missed, { highWaterMarkBytes });
      return monitor.watch(this.takeAllowance(missed.length), read);
    });
    return isComplete ? values : undefined;
  }

  /**
   * Counts a lookup's keys toward this tick's limit. Returns the key count by which the disk monitor
   * judges the lookup's duration, which is 0 beyond the limit.
   */
  private takeAllowance(keyCount: number): number {
    if (this.keysThisTick === 0)
      setImmediate(() => {
        this.keysThisTick = 0;
      });
    this.keysThisTick += keyCount;
    return this.keysThisTick <= keysWithAllowanceMax ? keyCount : 0;
  }

  /** Lets the reader threads load the keys, and then reads them up to about `bytesMax` bytes of values. */
  readAfterPrefetch(
    keys: readonly Uint8Array[],
    bytesMax: number,
    isUrgent: boolean,
  ): Promise<readonly LookupResult[]> {
    return this.runAfterPrefetch(keys[0], this.loadUncachedKeys(keys, bytesMax, isUrgent), () => {
      const values: LookupResult[] = [];
      this.readInto(values, keys, bytesMax, (missed, highWaterMarkBytes) =>
        this.readFromDatabase(missed, { highWaterMarkBytes }),
      );
      return values;
    });
  }

  /** Lets a reader thread load a page of at most about `bytesMax` bytes. */
  prefetchPage(page: SnapshotPageOptions, bytesMax: number): Promise<void> {
    const { start, end, reverse = false, lengthMax } = page;
    const input = { start: encodeKey(start), end: encodeKey(end), reverse, lengthMax, bytesMax };
    const loading = this.runRound(1, async () => {
      this.monitor.countRead((await this.pool.call(loadPage, input)).hasWaited);
    });
    return this.runAfterPrefetch(start, loading, () => undefined);
  }

  /** Waits for the reads in flight, and ends the reader threads. */
  async close(): Promise<void> {
    if (this.prefetchesInFlight > 0)
      await new Promise<void>((resolve) => {
        this.onPrefetchesDone = resolve;
      });
    await this.pool.close();
  }

  /**
   * Resolves in the same step in which `read` runs. A caller that awaits the result therefore
   * continues before anything that follows a later write, as it does after a quick read.
   */
  private async runAfterPrefetch<T>(
    firstKey: Uint8Array | undefined,
    loading: Promise<void>,
    read: () => T,
  ): Promise<T> {
    this.prefetchesInFlight++;
    try {
      await loading;
      this.options.assertIntact();
      return read();
    } catch (error) {
      throw this.options.fail('read', error, firstKey);
    } finally {
      if (--this.prefetchesInFlight === 0) this.onPrefetchesDone?.();
    }
  }

  private async loadUncachedKeys(
    keys: readonly Uint8Array[],
    bytesMax: number,
    isUrgent: boolean,
  ): Promise<void> {
    const unloaded = keys.filter((key) => this.cache?.has(key) !== true);
    for (let bytesLeft = bytesMax; unloaded.length > 0 && bytesLeft > 0;) {
      const round = unloaded.splice(0, keysPerRound);
      const lengths = await this.runRound(
        round.length,
        () => this.loadInParallel(round, bytesLeft),
        isUrgent,
      );
      unloaded.unshift(...round.filter((_, n) => lengths[n] === undefined));
      for (const length of lengths) bytesLeft -= length ?? 0;
      if (unloaded.length === 0 || this.cache === undefined) continue;
      // The blocks may be evicted before the last round ends, so copy their small records to the
      // record cache, where they take far less space. RocksDB's value of a buffered key is outdated.
      const small = round.filter(
        (key, n) =>
          (lengths[n] ?? Infinity) <= cachedBytesMax && this.options.buffer.get(key) === null,
      );
      this.readFromDatabase(small, noOptions);
    }
  }

  /** Runs `load` when its turn comes and the limits allow. An urgent round goes first. */
  private async runRound<T>(
    keyCount: number,
    load: () => Promise<T>,
    isUrgent = false,
  ): Promise<T> {
    await new Promise<void>((start) => {
      this.waitingRounds.add({ keyCount, start }, isUrgent);
      this.startWaitingRounds();
    });
    try {
      const result = await load();
      if (isUrgent) this.urgentKeysLoaded += keyCount;
      while (!isUrgent && this.isSliceUsedUp()) await nextTick();
      return result;
    } finally {
      this.keysInFlight -= keyCount;
      this.roundsInFlight--;
      this.startWaitingRounds();
    }
  }

  /**
   * Returns true if the readers that resumed in this tick have used up its time slice. Node.js
   * handles a thread's replies for as long as new ones arrive, which a backlog can extend to seconds.
   */
  private isSliceUsedUp(): boolean {
    const nowMs = performance.now();
    if (this.sliceStartMs === undefined)
      setImmediate(() => {
        this.sliceStartMs = undefined;
      });
    this.sliceStartMs ??= nowMs;
    return nowMs - this.sliceStartMs >= sliceMs;
  }

  private startWaitingRounds(): void {
    for (let next = this.waitingRounds.next; next !== undefined; next = this.waitingRounds.next) {
      if (this.keysInFlight + next.keyCount > keysInFlightMax) return;
      if (this.roundsInFlight === roundsInFlightMax) return;
      this.waitingRounds.shift();
      this.roundsInFlight++;
      this.keysInFlight += next.keyCount;
      next.start();
    }
  }

  /**
   * Deals the keys out to the threads, which share `bytesMax`. Returns the length of each value, or
   * undefined if its thread reached the byte limit first.
   */
  private async loadInParallel(
    keys: readonly Uint8Array[],
    bytesMax: number,
  ): Promise<readonly (number | undefined)[]> {
    const threads = Math.min(keys.length, readerThreadsMax);
    const replies = await Promise.all(
      Array.from({ length: threads }, (_, thread) =>
        this.pool.call(loadKeys, {
          keys: keys.filter((_key, n) => n % threads === thread).map(encodeKey),
          bytesMax: bytesMax / threads,
        }),
      ),
    );
    for (const { hasWaited } of replies) this.monitor.countRead(hasWaited);
    return keys.map((_, n) => replies[n % threads]?.result[Math.floor(n / threads)]);
  }

  /**
   * Appends a result for each key to `values`, from the record cache or else from `readMissed`.
   * Returns false as soon as `readMissed` returns undefined.
   */
  private readInto(
    values: LookupResult[],
    keys: readonly Uint8Array[],
    bytesMax: number,
    readMissed: (
      keys: readonly Uint8Array[],
      bytesMax: number,
    ) => readonly LookupResult[] | undefined,
  ): boolean {
    // At least one key is read, whatever the limit.
    let bytesLeft = Math.max(1, bytesMax);
    let count = keysPerFirstCall;
    while (values.length < keys.length && bytesLeft > 0) {
      const missed: Uint8Array[] = [];
      let at = values.length;
      while (missed.length < count && bytesLeft > 0) {
        const key = keys[values.length];
        if (key === undefined) break;
        const value = this.readFromMemory(key);
        values.push(value);
        if (value === null) missed.push(key);
        bytesLeft -= value?.length ?? 0;
      }
      if (missed.length === 0) break;
      const found = readMissed(missed, Math.max(1, bytesLeft));
      if (found === undefined) return false;
      for (const value of found) {
        at = values.indexOf(null, at);
        values[at++] = value;
        bytesLeft -= value?.length ?? 0;
      }
      count = this.monitor.isSuspicious ? keysPerSuspiciousCall : keysPerCall;
    }
    while (values.length < keys.length) values.push(null);
    return true;
  }

  private readFromMemory(key: Uint8Array): LookupResult {
    const cached = this.cache === undefined ? null : this.cache.get(key);
    return cached === null ? this.options.buffer.get(key) : cached;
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
}
