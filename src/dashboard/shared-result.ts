/** Shares the result of an expensive query among all viewers. It runs only when a viewer asks. */
import type { Clock } from '../runtime/clock.js';

export class SharedResult<T> {
  private readonly clock: Clock;
  private readonly lifetimeMs: () => number;
  private readonly gather: () => Promise<T>;
  private latest: { readonly result: Promise<T>; expiresAtMs: number } | undefined;

  constructor(clock: Clock, lifetimeMs: () => number, gather: () => Promise<T>) {
    this.clock = clock;
    this.lifetimeMs = lifetimeMs;
    this.gather = gather;
  }

  /**
   * Starts a query only if the last one began at least `lifetimeMs` ago, and ended at least half of
   * that ago. So a result that had to wait for a hanging node is still used when it arrives.
   */
  get(): Promise<T> {
    const nowMs = this.clock.monotonicMs();
    if (this.latest !== undefined && nowMs < this.latest.expiresAtMs) return this.latest.result;
    const latest = { result: this.gather(), expiresAtMs: Infinity };
    const onEnd = (): void => {
      const lifetimeMs = this.lifetimeMs();
      latest.expiresAtMs = Math.max(nowMs + lifetimeMs, this.clock.monotonicMs() + lifetimeMs / 2);
    };
    latest.result.then(onEnd, onEnd);
    this.latest = latest;
    return latest.result;
  }

  /** Called after an action, so that the operator sees its effect at once. */
  invalidate(): void {
    this.latest = undefined;
  }
}
