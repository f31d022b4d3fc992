/**
 * Paces a migration, with a rate limiter whose rate may change at any time, and a backoff that
 * leaves time for client requests.
 */
import type { Clock } from '../../runtime/clock.js';
import { TokenBucket } from '../../runtime/token-bucket.js';

/**
 * The throttle skips waits of up to this length, because such a short sleep is not worth its
 * overhead.
 */
const waitMsMin = 20;
/** The most idle time that the throttle credits towards a later burst. */
const idleCreditMsMax = 100;

export class Throttle {
  private readonly bucket: TokenBucket;
  /** The bytes that were sent since the last call of `waitMs`. */
  private sentBytes = 0;

  constructor(clock: Clock) {
    this.bucket = new TokenBucket(clock, { perSecond: 0, burst: 0 });
  }

  add(bytes: number): void {
    this.sentBytes += bytes;
  }

  /**
   * Returns how long to wait before sending the next chunk at the given rate, or 0 to send now.
   * Call it again after waiting or after a rate change.
   */
  waitMs(bytesPerSecond: number): number {
    // The burst includes the sent bytes, so that the time spent sending them counts in full.
    const burst = this.sentBytes + (bytesPerSecond * idleCreditMsMax) / 1000;
    this.bucket.rate = { perSecond: bytesPerSecond, burst };
    const waitMs = this.bucket.take(this.sentBytes);
    this.sentBytes = 0;
    return waitMs > waitMsMin ? waitMs : 0;
  }
}

/** A shard counts as busy at or above this rate of client operations. */
const busyOperationsPerSecond = 100;
const backoffMsMax = 1000;

/**
 * Computes the pause after a migration batch. On a busy shard, clients get as much undisturbed time
 * as the batch took.
 */
export class ClientBackoff {
  private readonly clock: Clock;
  private startedMs = 0;
  private idleMs = 0;
  private operations = 0;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Marks the start of a batch. `operations` is the shard's running count of client operations. */
  begin(operations: number): void {
    this.startedMs = this.clock.monotonicMs();
    this.idleMs = 0;
    this.operations = operations;
  }

  /**
   * Records time in the current batch during which the migration was idle, which shortens the
   * pause.
   */
  addIdleTime(ms: number): void {
    this.idleMs += ms;
  }

  /** Returns how long to pause after the current batch, or 0 if the shard is not busy. */
  backoffMs(operations: number): number {
    const tookMs = this.clock.monotonicMs() - this.startedMs;
    const isBusy = (operations - this.operations) * 1000 >= tookMs * busyOperationsPerSecond;
    return isBusy ? Math.min(backoffMsMax, Math.max(0, tookMs - 2 * this.idleMs)) : 0;
  }
}
