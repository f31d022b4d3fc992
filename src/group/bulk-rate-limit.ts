/**
 * Limits the bytes per second that a node's snapshots, state hashes and backups read and write
 * together, so that clients keep their share of the disk and the network.
 *
 * Each caller reserves the time that its bytes take at the rate, and waits until that time has
 * passed. Callers therefore take turns. For example, two transfers under a limit of 100 MiB/s each
 * move one chunk of 1 MiB every 20 ms.
 */
import type { Clock } from '../runtime/clock.js';

/** Up to this much unused time is saved up, so that a short transfer does not wait at all. */
const burstMs = 100;

export class BulkRateLimit {
  /** The bytes of all bulk work so far. */
  totalBytes = 0;
  private readonly bytesPerMs: number;
  private readonly clock: Pick<Clock, 'monotonicMs' | 'after'>;
  /** The monotonic time at which all bytes so far have passed at the rate. */
  private reservedUntilMs = Number.NEGATIVE_INFINITY;

  constructor(bytesPerSecond: number, clock: BulkRateLimit['clock']) {
    this.bytesPerMs = bytesPerSecond / 1000;
    this.clock = clock;
  }

  /** Counts `bytes`, and resolves when the caller may continue. */
  async wait(bytes: number): Promise<void> {
    this.totalBytes += bytes;
    const nowMs = this.clock.monotonicMs();
    this.reservedUntilMs =
      Math.max(this.reservedUntilMs, nowMs - burstMs) + bytes / this.bytesPerMs;
    const delayMs = Math.floor(this.reservedUntilMs - nowMs);
    if (delayMs <= 0) return;
    await new Promise<void>((resolve) => {
      this.clock.after(delayMs, resolve);
    });
  }
}
