/**
 * Deadlines of all calls in flight on this node, watched by one timer: a timer per call would cost
 * more than the call, and none while no call waits. Resolution 10 ms; a deadline fires late by up to that,
 * never early.
 */
import type { Cancel, Clock } from '../observe/clock.js';

const resolutionMs = 10;

/** A wait with an end. `expire` is called at most once, and not after the wait was left. */
export interface DeadlineWaiter {
  /** Monotonic ms of the node's clock. */
  readonly deadlineMs: number;
  /** Its position among the waits; only for `Deadlines`. */
  waiterIndex?: number;
  expire(): void;
}

export class Deadlines {
  /** Not a Set: the tables that one outgrows keep ended calls alive until a full garbage collection. */
  private readonly waiters: DeadlineWaiter[] = [];
  private stop: Cancel | undefined;
  private closed = false;
  /** None of those that wait is due earlier. */
  private earliestMs = Number.POSITIVE_INFINITY;
  private readonly clock: Clock;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Begins to watch. The owner calls `leave` when its wait is over. */
  add(waiter: DeadlineWaiter): void {
    if (!this.has(waiter)) waiter.waiterIndex = this.waiters.push(waiter) - 1;
    this.earliestMs = Math.min(this.earliestMs, waiter.deadlineMs);
    if (this.closed) return;
    this.stop ??= this.clock.every(resolutionMs, () => {
      this.expireDue();
    });
  }

  remove(waiter: DeadlineWaiter): void {
    if (!this.has(waiter)) return;
    const last = this.waiters.pop();
    if (last === undefined || last === waiter) return;
    last.waiterIndex = waiter.waiterIndex ?? 0;
    this.waiters[last.waiterIndex] = last;
  }

  private has(waiter: DeadlineWaiter): boolean {
    return this.waiters.at(waiter.waiterIndex ?? 0) === waiter;
  }

  get size(): number {
    return this.waiters.length;
  }

  close(): void {
    this.closed = true;
    this.stop?.();
    this.waiters.length = 0;
  }

  private expireDue(): void {
    if (this.waiters.length === 0) {
      this.stop?.();
      this.stop = undefined;
      return;
    }
    const now = this.clock.monotonicMs();
    if (now < this.earliestMs) return;
    this.earliestMs = Number.POSITIVE_INFINITY;
    const due: DeadlineWaiter[] = [];
    for (const waiter of this.waiters) {
      if (waiter.deadlineMs <= now) due.push(waiter);
      else this.earliestMs = Math.min(this.earliestMs, waiter.deadlineMs);
    }
    for (const waiter of due.sort((a, b) => a.deadlineMs - b.deadlineMs)) {
      // The end of one wait may have ended another.
      if (!this.has(waiter)) continue;
      this.remove(waiter);
      waiter.expire();
    }
  }
}
