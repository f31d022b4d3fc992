/**
 * Decides whether reads currently wait for the disk, in which case worker threads should fetch
 * their blocks. Reads that waited raise a score, and the others lower it.
 *
 * Time alone cannot tell a slow disk from a busy CPU. So a read counts only if its thread has slept,
 * and if it is still slow without its wait for a core. For example, a read that sleeps 0.1 ms on an
 * SSD and then waits 3 ms for a core does not count. The scheduler's counters cost more than a cached
 * read, so the event loop consults them only after a read has been slow.
 */
import { readThreadCounters, type ThreadCounters } from './thread-counters.js';

/**
 * A read is slow if it takes longer than this base plus an allowance per key. The allowance covers
 * reading a block from a local SSD and decompressing it, which costs less than using a thread.
 */
const slowReadBaseMs = 0.3;
const slowReadMsPerKey = 0.25;
/** In a page of an iterator, this many pairs get the time allowance of one key. */
const pairsPerKey = 8;
/** One read that waited outweighs this many that did not, because a wait costs more than a thread hop. */
const scorePerWait = 4;
/** The disk counts as slow from this score, about three waits in a row, until the score is 0 again. */
const slowDiskScore = 12;
const scoreMax = 32;

/** The number of keys of a read, or a function that derives it from the result. */
export type KeyCount<T> = number | ((result: T) => number);

/**
 * Returns the key count by which a page is judged. Copying hundreds of pairs takes milliseconds and
 * often sleeps in a garbage collection, which must not count as a wait for the disk.
 */
export function countPageKeys({ length }: { readonly length: number }): number {
  return 1 + Math.floor(length / pairsPerKey);
}

function countKeys<T>(keys: KeyCount<T>, result: T): number {
  return typeof keys === 'number' ? keys : keys(result);
}

/**
 * Provides the time and the scheduler's counters, which tell whether a read has waited for the
 * disk. Tests substitute their own.
 */
export interface ThreadProbe {
  nowMs(): number;
  readCounters(): ThreadCounters | undefined;
}

const systemProbe: ThreadProbe = {
  nowMs: () => performance.now(),
  readCounters: readThreadCounters,
};

export interface ObservedRead<T> {
  readonly result: T;
  /** True if the read was slow and its thread slept. Outside Linux, every slow read counts. */
  readonly hasWaited: boolean;
}

/** Runs a synchronous read on any thread, and reports whether it waited for the disk. */
export function observeRead<T>(
  keys: KeyCount<T>,
  read: () => T,
  probe = systemProbe,
): ObservedRead<T> {
  // The timer encloses both samples, so that it includes all run queue time that is subtracted.
  const startMs = probe.nowMs();
  const before = probe.readCounters();
  const result = read();
  const keyCount = countKeys(keys, result);
  if (!isSlowRead(probe.nowMs() - startMs, keyCount)) return { result, hasWaited: false };
  const after = probe.readCounters();
  const elapsedMs = probe.nowMs() - startMs;
  if (before === undefined || after === undefined) return { result, hasWaited: true };
  return { result, hasWaited: isDiskWait({ elapsedMs, keyCount, before, after }) };
}

export interface TimedRead {
  readonly elapsedMs: number;
  readonly keyCount: number;
  readonly before: ThreadCounters;
  readonly after: ThreadCounters;
}

/** Returns true if a read has slept, and is slow even without its wait for a core. */
export function isDiskWait({ elapsedMs, keyCount, before, after }: TimedRead): boolean {
  const runQueueMs = after.runQueueMs - before.runQueueMs;
  return after.sleeps > before.sleeps && isSlowRead(elapsedMs - runQueueMs, keyCount);
}

function isSlowRead(ms: number, keyCount: number): boolean {
  return ms > slowReadBaseMs + keyCount * slowReadMsPerKey;
}

export class DiskMonitor {
  isDiskSlow = false;
  private score = 0;
  private readonly probe: ThreadProbe;

  constructor(probe = systemProbe) {
    this.probe = probe;
  }

  /** True if a recent read was slow, so the next ones should be small. */
  get isSuspicious(): boolean {
    return this.score > 0;
  }

  /** Runs a read on the event loop, and counts it. */
  watch<T>(keys: KeyCount<T>, read: () => T): T {
    // On a slow disk, a worker has fetched the blocks of most reads, so their speed proves nothing.
    if (this.isDiskSlow) return read();
    if (this.isSuspicious) {
      const { result, hasWaited } = observeRead(keys, read, this.probe);
      this.countRead(hasWaited);
      return result;
    }
    const startMs = this.probe.nowMs();
    const result = read();
    // The cause is unknown, so only make sure that the next two reads are observed.
    if (isSlowRead(this.probe.nowMs() - startMs, countKeys(keys, result))) this.score = 2;
    return result;
  }

  countRead(hasWaited: boolean): void {
    this.score = hasWaited
      ? Math.min(scoreMax, this.score + scorePerWait)
      : Math.max(0, this.score - 1);
    this.isDiskSlow = this.score >= (this.isDiskSlow ? 1 : slowDiskScore);
  }
}
