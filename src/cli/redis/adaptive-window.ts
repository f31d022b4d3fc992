/**
 * Congestion control for the requests of an import, with a slow start and then multiplicative increase
 * and decrease. The *window* is the total size of the requests that may be in flight.
 *
 * It grows while requests wait for it and replies are fast, and halves when a reply is slow. For example,
 * if a cluster writes 500 KiB a second, the window settles at up to 500 KiB, however many workers the
 * import has. Requests then wait here, where they cost the cluster nothing and cannot time out.
 */
import { KiB, MiB } from '../../runtime/bytes.js';
import { Semaphore } from '../../runtime/semaphore.js';

/** A reply that takes longer shows that requests are queueing in the cluster. */
export const latencyTargetMs = 1000;
/** Even the smallest window leaves enough concurrency for group commit. */
const windowBytesMin = 8 * KiB;
const firstWindowBytes = 32 * KiB;
const windowBytesMax = 8 * MiB;
/** After the slow start, the window grows by this share in each round trip. */
const steadyGrowth = 0.125;

export class AdaptiveWindow {
  /**
   * The semaphore's capacity is the number of bytes that may be in flight. The import's `--concurrency`
   * bounds the number of waiters.
   */
  private readonly window = new Semaphore(firstWindowBytes);
  /** The share by which the window grows in a round trip. During the slow start, it doubles. */
  private growth = 1;
  private lastDecreaseMs = -Infinity;
  private readonly readTimeMs: () => number;

  constructor(readTimeMs: () => number) {
    this.readTimeMs = readTimeMs;
  }

  /** Sends a request of `bytes` bytes once the window has room. Requests start in the order of the calls. */
  async run<T>(bytes: number, send: () => Promise<T>): Promise<T> {
    // The last request may overfill the window, so that a request of any size can start.
    await this.window.acquire(bytes);
    const startMs = this.readTimeMs();
    try {
      return await send();
    } finally {
      this.adjust(bytes, startMs);
      this.window.release(bytes);
    }
  }

  private adjust(bytes: number, startMs: number): void {
    // A request that started before the last decrease says nothing about the present window.
    if (startMs < this.lastDecreaseMs) return;
    const nowMs = this.readTimeMs();
    if (nowMs - startMs > latencyTargetMs) {
      this.window.capacity = Math.max(windowBytesMin, this.window.capacity / 2);
      [this.growth, this.lastDecreaseMs] = [steadyGrowth, nowMs];
    } else if (this.window.waitingCount > 0) {
      const increase = this.growth * Math.min(bytes, this.window.capacity);
      this.window.capacity = Math.min(windowBytesMax, this.window.capacity + increase);
    }
  }
}
