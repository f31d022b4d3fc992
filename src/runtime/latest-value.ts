/**
 * Fetches a value from other nodes for a report that must also answer while they do not, such as
 * Redis INFO or `/metrics`. If the query is slow or fails, the last known value is used.
 */
import type { Clock } from './clock.js';
import { withTimeout } from './waits.js';

const waitMsMax = 500;

export class LatestValue<T> {
  private readonly clock: Clock;
  private readonly query: () => Promise<T>;
  private lastKnown: T | undefined;
  /** The time at which the query for `lastKnown` began. */
  private queriedAtMs = -Infinity;
  /** Resolves when the query in flight finishes or times out. Concurrent callers share it. */
  private inFlight: Promise<void> | undefined;

  constructor(clock: Clock, query: () => Promise<T>) {
    this.clock = clock;
    this.query = query;
  }

  /** Refreshes and returns the value. Resolves to undefined if no query has succeeded yet. */
  async read(): Promise<T | undefined> {
    await (this.inFlight ??= this.refresh());
    return this.lastKnown;
  }

  /**
   * Works like `read`, but first awaits a query in flight, because that could miss the caller's writes. If that
   * query is too slow, the result is the last known value.
   */
  async readFresh(): Promise<T | undefined> {
    await this.inFlight;
    return this.read();
  }

  /** Works like `read`, but needs no query if the last known value is recent enough. */
  async readRecent(ageMsMax: number): Promise<T | undefined> {
    return this.clock.monotonicMs() - this.queriedAtMs < ageMsMax ? this.lastKnown : this.read();
  }

  private refresh(): Promise<void> {
    const startMs = this.clock.monotonicMs();
    const query = this.query().then(
      (value) => {
        this.lastKnown = value;
        this.queriedAtMs = startMs;
        this.inFlight = undefined;
      },
      () => (this.inFlight = undefined),
    );
    return withTimeout(this.clock, waitMsMax, query, () => undefined);
  }
}
