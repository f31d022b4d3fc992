import type { Cancel } from '../../../src/runtime/clock.js';

/** A clock that skips each wait: it fires a timer at once, and advances by the timer's delay. */
export class SkippingClock {
  private nowMs = 0;

  monotonicMs(): number {
    return this.nowMs;
  }

  after(delayMs: number, fire: () => void): Cancel {
    this.nowMs += delayMs;
    const immediate = setImmediate(fire);
    return () => clearImmediate(immediate);
  }
}
