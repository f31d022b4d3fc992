/**
 * A token bucket, which limits a rate and allows bursts. A caller either drops what exceeds the rate with
 * `tryTake`, or goes into debt with `take` and waits until the debt is paid:
 *
 *     await sleep(clock, bucket.take(chunk.length));
 */
import type { Clock } from './clock.js';

export interface Rate {
  readonly perSecond: number;
  /** The most tokens that the bucket can hold. */
  readonly burst: number;
}

export class TokenBucket {
  /** The owner may change the rate. The new one applies to the time since tokens were last taken. */
  rate: Rate;
  private readonly clock: Pick<Clock, 'monotonicMs'>;
  private tokens: number;
  private refilledMs: number;

  constructor(clock: Pick<Clock, 'monotonicMs'>, rate: Rate, tokens = rate.burst) {
    this.clock = clock;
    this.rate = rate;
    this.tokens = tokens;
    this.refilledMs = clock.monotonicMs();
  }

  /** Takes one token, or returns false if there is none. */
  tryTake(): boolean {
    this.refill();
    if (this.tokens < 1) return false;
    this.tokens--;
    return true;
  }

  /** Takes the tokens even if they are missing. Returns the milliseconds until the debt is paid, or 0. */
  take(count: number): number {
    this.refill();
    this.tokens -= count;
    return this.tokens < 0 ? (-this.tokens * 1000) / this.rate.perSecond : 0;
  }

  private refill(): void {
    const nowMs = this.clock.monotonicMs();
    if (nowMs <= this.refilledMs) return;
    const added = ((nowMs - this.refilledMs) * this.rate.perSecond) / 1000;
    this.tokens = Math.min(this.rate.burst, this.tokens + added);
    this.refilledMs = nowMs;
  }
}
