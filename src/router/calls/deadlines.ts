/**
 * Enforces the deadlines of all RPCs in flight with one shared timer, because a timer per RPC would
 * cost more than the RPC. The timer stops while no RPC is waiting.
 *
 * Invariant: a deadline never fires early, and is checked every 10 ms. For example, a deadline at
 * 103 ms fires by 113 ms.
 */
import type { Clock } from '../../runtime/clock.js';
import { PeriodicTask } from '../../runtime/tasks.js';

const checkIntervalMs = 10;

/**
 * A pending request with a deadline. `expire` is called at most once, and never after
 * `Deadlines.remove`.
 */
export interface DeadlineWaiter {
  /** The deadline on the node's monotonic clock, in ms. */
  readonly deadlineMs: number;
  /**
   * The waiter's position in the `Deadlines.waiters` array. Only `Deadlines` may use this field.
   */
  waiterIndex?: number;
  expire(): void;
}

export class Deadlines {
  /**
   * The pending requests. This is an array because V8 can keep the deleted entries of a Set, and so
   * finished RPCs, alive until a full garbage collection.
   */
  private readonly waiters: DeadlineWaiter[] = [];
  private readonly checks: PeriodicTask;
  private closed = false;
  /** A lower bound on the deadlines of all waiters. */
  private earliestDeadlineMs = Number.POSITIVE_INFINITY;
  private readonly clock: Clock;

  constructor(clock: Clock) {
    this.clock = clock;
    this.checks = new PeriodicTask(clock, checkIntervalMs, () => this.expireDue());
  }

  /** Starts watching a deadline. The caller must call `remove` when the request finishes. */
  add(waiter: DeadlineWaiter): void {
    if (!this.has(waiter)) waiter.waiterIndex = this.waiters.push(waiter) - 1;
    this.earliestDeadlineMs = Math.min(this.earliestDeadlineMs, waiter.deadlineMs);
    if (!this.closed) this.checks.start();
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

  /** Returns a copy of the pending requests, so that the caller may end them while it iterates. */
  listWaiters(): readonly DeadlineWaiter[] {
    return [...this.waiters];
  }

  close(): void {
    this.closed = true;
    this.checks.stop();
    this.waiters.length = 0;
  }

  private expireDue(): void {
    if (this.waiters.length === 0) return this.checks.stop();
    const now = this.clock.monotonicMs();
    if (now < this.earliestDeadlineMs) return;
    this.earliestDeadlineMs = Number.POSITIVE_INFINITY;
    const due: DeadlineWaiter[] = [];
    for (const waiter of this.waiters) {
      if (waiter.deadlineMs <= now) due.push(waiter);
      else this.earliestDeadlineMs = Math.min(this.earliestDeadlineMs, waiter.deadlineMs);
    }
    for (const waiter of due.sort((a, b) => a.deadlineMs - b.deadlineMs)) {
      // Expiring one waiter may have removed another.
      if (!this.has(waiter)) continue;
      this.remove(waiter);
      waiter.expire();
    }
  }
}
