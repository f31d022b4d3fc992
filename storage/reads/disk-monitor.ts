/**
 * Decides whether reads currently wait for the disk, in which case worker threads should fetch
 * their blocks. Reads that waited raise a score, and the others lower it.
 *
 * Time alone cannot tell a slow disk from a busy CPU. A thread that waits for I/O goes to sleep,
 * which Linux counts as a voluntary context switch, whereas a preempted thread does not. The counter
 * costs more than a cached read, so it is consulted only after a read has been slow.
 */
import { existsSync, readFileSync } from 'node:fs';

/** A read is slow if it takes longer than this base plus an allowance per key, which covers decompression. */
const slowReadBaseMs = 0.2;
const slowReadMsPerKey = 0.1;
/** One read that waited outweighs this many that did not, because a wait costs more than a thread hop. */
const scorePerWait = 4;
/** The disk counts as slow from this score, about three waits in a row, until the score is 0 again. */
const slowDiskScore = 12;
const scoreMax = 32;

const threadStatusFile = '/proc/thread-self/status';
const hasThreadStatus = existsSync(threadStatusFile);

export interface ObservedRead<T> {
  readonly result: T;
  /** True if the read was slow and its thread slept. Outside Linux, every slow read counts. */
  readonly hasWaited: boolean;
}

/** Runs a synchronous read of `keyCount` keys on any thread, and reports whether it waited for the disk. */
export function observeRead<T>(keyCount: number, read: () => T): ObservedRead<T> {
  const sleepsBefore = countSleeps();
  const startMs = performance.now();
  const result = read();
  const hasWaited =
    isSlowRead(startMs, keyCount) && (sleepsBefore === undefined || countSleeps() !== sleepsBefore);
  return { result, hasWaited };
}

function isSlowRead(startMs: number, keyCount: number): boolean {
  return performance.now() - startMs > slowReadBaseMs + keyCount * slowReadMsPerKey;
}

function countSleeps(): number | undefined {
  if (!hasThreadStatus) return undefined;
  let status: string;
  try {
    status = readFileSync(threadStatusFile, 'latin1');
  } catch {
    // The process may be out of file descriptors. The read is then judged by its time alone.
    return undefined;
  }
  const match = /^voluntary_ctxt_switches:\s*(\d+)/m.exec(status);
  return match === null ? undefined : Number(match[1]);
}

export class DiskMonitor {
  isDiskSlow = false;
  private score = 0;

  /** True if a recent read was slow, so the next ones should be small. */
  get isSuspicious(): boolean {
    return this.score > 0;
  }

  /** Runs a read on the event loop, and counts it. */
  watch<T>(keyCount: number, read: () => T): T {
    // On a slow disk, a worker has fetched the blocks of most reads, so their speed proves nothing.
    if (this.isDiskSlow) return read();
    if (this.isSuspicious) {
      const { result, hasWaited } = observeRead(keyCount, read);
      this.countRead(hasWaited);
      return result;
    }
    const startMs = performance.now();
    const result = read();
    // The cause is unknown, so only make sure that the next two reads are observed.
    if (isSlowRead(startMs, keyCount)) this.score = 2;
    return result;
  }

  countRead(hasWaited: boolean): void {
    this.score = hasWaited
      ? Math.min(scoreMax, this.score + scorePerWait)
      : Math.max(0, this.score - 1);
    this.isDiskSlow = this.score >= (this.isDiskSlow ? 1 : slowDiskScore);
  }
}
