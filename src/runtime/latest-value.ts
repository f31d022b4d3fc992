/**
 * Fetches a value from other nodes for a report that must also answer while they do not, such as
 * Redis INFO or `/metrics`. If the query is slow or fails, the last known value is used.
 */
import type { Clock } from './clock.js';

const waitMsMax = 500;

export class LatestValue<T> {
  private readonly clock: Clock;
  private readonly query: () => Promise<T>;
  private lastKnown: T | undefined;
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

  private refresh(): Promise<void> {
    return new Promise((resolve) => {
      const cancel = this.clock.after(waitMsMax, resolve);
      const end = (value: T | undefined): void => {
        cancel();
        [this.lastKnown, this.inFlight] = [value, undefined];
        resolve();
      };
      this.query().then(end, () => {
        end(this.lastKnown);
      });
    });
  }
}
