/**
 * Limits the bytes per second that a node's snapshots, state hashes and backups read and write
 * together, so that clients keep their share of the disk and the network.
 *
 * Each caller reserves the time that its bytes take at the rate, and waits until that time has
 * passed. Callers therefore take turns. For example, two transfers under a limit of 100 MiB/s each
 * move one chunk of 1 MiB every 20 ms.
 */
import type { Clock } from '../runtime/clock.js';
import { TokenBucket } from '../runtime/token-bucket.js';
import { sleep } from '../runtime/waits.js';

/** Up to this much unused time is saved up, so that a short transfer does not wait at all. */
const burstMs = 100;

export class BulkRateLimit {
  /** The bytes of all bulk work so far. */
  totalBytes = 0;
  private readonly bucket: TokenBucket;
  private readonly clock: Pick<Clock, 'monotonicMs' | 'after'>;

  constructor(bytesPerSecond: number, clock: BulkRateLimit['clock']) {
    const burst = (bytesPerSecond * burstMs) / 1000;
    this.bucket = new TokenBucket(clock, { perSecond: bytesPerSecond, burst });
    this.clock = clock;
  }

  /** Counts `bytes`, and resolves when the caller may continue. */
  async wait(bytes: number): Promise<void> {
    this.totalBytes += bytes;
    const delayMs = Math.floor(this.bucket.take(bytes));
    if (delayMs > 0) await sleep(this.clock, delayMs);
  }
}
