/**
 * Congestion control for the requests of an import, with a slow start and then multiplicative increase
 * and decrease. The *window* is the total size of the requests that may be in flight.
 *
 * It grows while requests wait for it and replies are fast, and halves when a reply is slow. For example,
 * if a cluster writes 500 KiB a second, the window settles at up to 500 KiB, however many workers the
 * import has. Requests then wait here, where they cost the cluster nothing and cannot time out.
 */
import { KiB, MiB } from '../../runtime/bytes.js';

/** A reply that takes longer shows that requests are queueing in the cluster. */
export const latencyTargetMs = 1000;
/** Even the smallest window leaves enough concurrency for group commit. */
const windowBytesMin = 8 * KiB;
const firstWindowBytes = 32 * KiB;
const windowBytesMax = 8 * MiB;
/** After the slow start, the window grows by this share in each round trip. */
const steadyGrowth = 0.125;

export class AdaptiveWindow {
  private windowBytes = firstWindowBytes;
  private bytesInFlight = 0;
  /** The share by which the window grows in a round trip. During the slow start, it doubles. */
  private growth = 1;
  private lastDecreaseMs = -Infinity;
  /** The requests that wait, oldest first. The import's `--concurrency` bounds their number. */
  private readonly waiting: { readonly bytes: number; readonly start: () => void }[] = [];
  private readonly readTimeMs: () => number;

  constructor(readTimeMs: () => number) {
    this.readTimeMs = readTimeMs;
  }

  /** Sends a request of `bytes` bytes once the window has room. Requests start in the order of the calls. */
  async run<T>(bytes: number, send: () => Promise<T>): Promise<T> {
    await new Promise<void>((start) => {
      this.waiting.push({ bytes, start });
      this.startWaiting();
    });
    const startMs = this.readTimeMs();
    try {
      return await send();
    } finally {
      this.bytesInFlight -= bytes;
      this.adjust(bytes, startMs);
      this.startWaiting();
    }
  }

  /** The last request may overfill the window, so that a request of any size can start. */
  private startWaiting(): void {
    while (this.bytesInFlight < this.windowBytes) {
      const next = this.waiting.shift();
      if (next === undefined) return;
      this.bytesInFlight += next.bytes;
      next.start();
    }
  }

  private adjust(bytes: number, startMs: number): void {
    // A request that started before the last decrease says nothing about the present window.
    if (startMs < this.lastDecreaseMs) return;
    const nowMs = this.readTimeMs();
    if (nowMs - startMs > latencyTargetMs) {
      this.windowBytes = Math.max(windowBytesMin, this.windowBytes / 2);
      [this.growth, this.lastDecreaseMs] = [steadyGrowth, nowMs];
    } else if (this.waiting.length > 0) {
      const increase = this.growth * Math.min(bytes, this.windowBytes);
      this.windowBytes = Math.min(windowBytesMax, this.windowBytes + increase);
    }
  }
}
