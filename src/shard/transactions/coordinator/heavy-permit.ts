/**
 * A node runs one heavy job at a time, for all the shards that it leads, which bounds the memory of
 * such jobs. A job takes the permit before it reserves any slot, so it holds none while it waits.
 */
import type { Clock } from '../../../runtime/clock.js';

export class HeavyPermit {
  private static readonly byClock = new WeakMap<Clock, HeavyPermit>();
  /** The duration of the latest heavy round, which is the estimate for the next one. */
  lastRoundMs = 0;
  private readonly clock: Clock;
  private readonly waiting: (() => void)[] = [];
  private isTaken = false;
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
  acquire(): Promise<void> {
    return new Promise((resolve) => {
      this.waiting.push(resolve);
      if (!this.isTaken) this.grantNext();
    });
  }

  release(cooldownMs: number): void {
    this.cooldownEndMs = this.clock.monotonicMs() + cooldownMs;
    this.grantNext();
  }

  private grantNext(): void {
    const next = this.waiting.shift();
    this.isTaken = next !== undefined;
    if (next === undefined) return;
    const cooldownMs = Math.ceil(this.cooldownEndMs - this.clock.monotonicMs());
    if (cooldownMs > 0) this.clock.after(cooldownMs, next);
    else this.clock.atEndOfTick(next);
  }
}
