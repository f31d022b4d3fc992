/**
 * A node runs one heavy job at a time, for all the shards that it leads, which bounds the memory of
 * such jobs. A job takes the permit before it reserves any slot, so it holds none while it waits.
 */
import type { Clock } from '../../../runtime/clock.js';
import { Semaphore } from '../../../runtime/semaphore.js';
import { nextTick, sleep } from '../../../runtime/waits.js';

export class HeavyPermit {
  private static readonly byClock = new WeakMap<Clock, HeavyPermit>();
  /** The duration of the latest heavy round, which is the estimate for the next one. */
  lastRoundMs = 0;
  private readonly clock: Clock;
  private readonly mutex = new Semaphore(1);
  /** The monotonic time before which the permit is not granted again. */
  private cooldownEndMs = 0;

  private constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Returns the permit that all users of this clock share, because they share a process. */
  static of(clock: Clock): HeavyPermit {
    const permit = HeavyPermit.byClock.get(clock) ?? new HeavyPermit(clock);
    HeavyPermit.byClock.set(clock, permit);
    return permit;
  }

  /** Resolves, in the order of the calls, when the caller has the permit. */
  async acquire(): Promise<void> {
    if (!this.mutex.tryAcquire()) await this.mutex.acquire();
    const cooldownMs = Math.ceil(this.cooldownEndMs - this.clock.monotonicMs());
    await (cooldownMs > 0 ? sleep(this.clock, cooldownMs) : nextTick(this.clock));
  }

  release(cooldownMs: number): void {
    this.cooldownEndMs = this.clock.monotonicMs() + cooldownMs;
    this.mutex.release();
  }
}
