/** A fake clock that advances only when a test tells it to. Event-loop ticks remain real. */
import type { Cancel, Clock } from '../../src/runtime/clock.js';

interface Timer {
  readonly fire: () => void;
  readonly everyMs: number | undefined;
  dueMs: number;
}

/** Number of consecutive idle event-loop ticks after which the system counts as settled. */
const quietTurns = 6;
const turnsMax = 20_000;

export class ManualClock implements Clock {
  private nowMs = 0;
  private readonly timers = new Set<Timer>();
  private scheduled = 0;
  /** The wall clock is this offset plus the elapsed time. Tests may change it. */
  wallOffsetMs = Date.UTC(2026, 0, 1);

  monotonicMs(): number {
    return this.nowMs;
  }

  wallMs(): number {
    return this.nowMs + this.wallOffsetMs;
  }

  every(intervalMs: number, tick: () => void): Cancel {
    return this.add({ fire: tick, everyMs: intervalMs, dueMs: this.nowMs + intervalMs });
  }

  after(delayMs: number, fire: () => void): Cancel {
    return this.add({ fire, everyMs: undefined, dueMs: this.nowMs + delayMs });
  }

  /** Number of active timers. */
  get timersSet(): number {
    return this.timers.size;
  }

  atEndOfTick(run: () => void): void {
    this.scheduled++;
    setImmediate(run);
  }

  /** Advances time without firing timers, as during an event loop stall. */
  stall(ms: number): void {
    this.nowMs += ms;
  }

  /** Advances time in one step, as after an event loop stall. Each timer fires at most once. */
  jump(ms: number): void {
    this.nowMs += ms;
    for (const timer of Array.from(this.timers)) {
      if (timer.dueMs > this.nowMs || !this.timers.has(timer)) continue;
      if (timer.everyMs === undefined) this.timers.delete(timer);
      else timer.dueMs = this.nowMs + timer.everyMs;
      timer.fire();
    }
  }

  /** Waits until the event loop has been idle for several ticks. */
  async settle(): Promise<void> {
    let seen = this.scheduled;
    for (let turn = 0, quiet = 0; quiet < quietTurns; turn++) {
      if (turn > turnsMax) throw new Error(`not quiet after ${turnsMax} turns`);
      await new Promise((resolve) => setImmediate(resolve));
      quiet = this.scheduled === seen ? quiet + 1 : 0;
      seen = this.scheduled;
    }
  }

  private add(timer: Timer): Cancel {
    this.timers.add(timer);
    return () => {
      this.timers.delete(timer);
    };
  }
}

/** A manual clock whose current event-loop tick does not end until `release` is called. */
export class HeldTicks extends ManualClock {
  private held: (() => void)[] | undefined = [];

  override atEndOfTick(run: () => void): void {
    if (this.held === undefined) super.atEndOfTick(run);
    else this.held.push(run);
  }

  release(): void {
    for (const run of this.held ?? []) super.atEndOfTick(run);
    this.held = undefined;
  }
}
