/**
 * Lets a node scan its stored history for one page at a time, so that any number of watchers occupy only
 * one worker thread. Waiting reads start oldest first, but one that waits too long gives up, and its
 * caller must ask again. The finished pages are limited separately (src/watch/disk-pages.ts).
 */
import { KiB } from '../../../runtime/bytes.js';
import type { Clock } from '../../../runtime/clock.js';
import { Semaphore } from '../../../runtime/semaphore.js';
import { scannedBytesMax } from './history-tasks.js';

/**
 * A read waits at most this long for its turn, so that its caller gets an answer before it
 * considers the replica unreachable.
 */
const turnWaitMsMax = 500;
/** On a slow disk, scans shrink until they take about this long, so that they end before their callers time out. */
const scanMsTarget = 400;
const scanBytesMin = 64 * KiB;

export class ReadTurns {
  private readonly clock: Clock;
  private readonly turn = new Semaphore(1);
  private scanBytes = scannedBytesMax;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Runs `read` in its turn, with the number of bytes that it may scan. Returns undefined if the turn has not come in time. */
  async run<T>(read: (scanBytes: number) => Promise<T>): Promise<T | undefined> {
    if (!this.turn.tryAcquire() && !(await this.waitForTurn())) return undefined;
    const startMs = this.clock.monotonicMs();
    try {
      return await read(this.scanBytes);
    } finally {
      const factor = Math.min(2, scanMsTarget / (this.clock.monotonicMs() - startMs));
      this.scanBytes = Math.max(scanBytesMin, Math.min(scannedBytesMax, this.scanBytes * factor));
      // Small reads run on the event loop, so the next one starts only after other work has run.
      this.clock.atEndOfTick(() => this.turn.release());
    }
  }

  private waitForTurn(): Promise<boolean> {
    return new Promise((resolve) => {
      const cancelTimer = this.clock.after(turnWaitMsMax, () => {
        cancelWait();
        resolve(false);
      });
      const cancelWait = this.turn.enqueue(() => {
        cancelTimer();
        resolve(true);
      });
    });
  }
}
