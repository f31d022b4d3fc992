/**
 * Deadlines of all calls in flight on this node, watched by one timer: a timer per call would cost
 * more than the call, and none while no call waits. Resolution 10 ms; a deadline fires late by up to that,
 * never early.
 */
import type { Cancel, Clock } from '../observe/clock.js';

const resolutionMs = 10;

/** A wait with an end. `expire` is called at most once, and not after the wait was left. */
export interface Expiring {
  /** Monotonic ms of the node's clock. */
  readonly deadlineMs: number;
  /** Its position among the waits; only for `Deadlines`. */
  watchedAt?: number;
  expire(): void;
}

export class Deadlines {
  /** Not a Set: the tables that one outgrows keep ended calls alive until a full garbage collection. */
  private readonly waiting: Expiring[] = [];
  private stop: Cancel | undefined;
  private closed = false;
  /** None of those that wait is due earlier. */
  private soonestMs = Number.POSITIVE_INFINITY;
  private readonly clock: Clock;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Begins to watch. The owner calls `leave` when its wait is over. */
  enter(wait: Expiring): void {
    if (!this.has(wait)) wait.watchedAt = this.waiting.push(wait) - 1;
    this.soonestMs = Math.min(this.soonestMs, wait.deadlineMs);
    if (this.closed) return;
    this.stop ??= this.clock.every(resolutionMs, () => {
      this.expireDue();
    });
  }

  leave(wait: Expiring): void {
    if (!this.has(wait)) return;
    const last = this.waiting.pop();
    if (last === undefined || last === wait) return;
    last.watchedAt = wait.watchedAt ?? 0;
    this.waiting[last.watchedAt] = last;
  }

  private has(wait: Expiring): boolean {
    return this.waiting.at(wait.watchedAt ?? 0) === wait;
  }

  get size(): number {
    return this.waiting.length;
  }

  close(): void {
    this.closed = true;
    this.stop?.();
    this.waiting.length = 0;
  }

  private expireDue(): void {
    if (this.waiting.length === 0) {
      this.stop?.();
      this.stop = undefined;
      return;
    }
    const now = this.clock.monotonicMs();
    if (now < this.soonestMs) return;
    this.soonestMs = Number.POSITIVE_INFINITY;
    const due: Expiring[] = [];
    for (const wait of this.waiting) {
      if (wait.deadlineMs <= now) due.push(wait);
      else this.soonestMs = Math.min(this.soonestMs, wait.deadlineMs);
    }
    for (const wait of due.sort((a, b) => a.deadlineMs - b.deadlineMs)) {
      // The end of one wait may have ended another.
      if (!this.has(wait)) continue;
      this.leave(wait);
      wait.expire();
    }
  }
}
