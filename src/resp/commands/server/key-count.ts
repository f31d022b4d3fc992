/**
 * Provides the key count for INFO. Counting needs the leader of every shard, but clients use INFO
 * as a readiness check, so INFO must also answer while a shard has no leader. In that case the last
 * known count is used.
 */
import type { Clock } from '../../../observe/clock.js';

export interface DatabaseSize {
  readonly keys: number;
  /** The number of keys that have a TTL. */
  readonly expires: number;
  readonly meanTtlMs: number;
}

const countTimeoutMs = 500;

export class KeyCount<Count> {
  private readonly clock: Clock;
  private readonly countKeys: () => Promise<Count>;
  private lastKnownCount: Count | undefined;
  /**
   * Resolves when the count in flight finishes or times out. Concurrent callers share this promise.
   */
  private countInFlight: Promise<void> | undefined;

  constructor(clock: Clock, count: () => Promise<Count>) {
    this.clock = clock;
    this.countKeys = count;
  }

  /** Refreshes and returns the key count. Resolves to undefined if no count has succeeded yet. */
  async read(): Promise<Count | undefined> {
    await (this.countInFlight ??= this.refresh());
    return this.lastKnownCount;
  }

  private refresh(): Promise<void> {
    return new Promise((resolve) => {
      const cancel = this.clock.after(countTimeoutMs, resolve);
      const end = (keys: Count | undefined): void => {
        cancel();
        [this.lastKnownCount, this.countInFlight] = [keys, undefined];
        resolve();
      };
      this.countKeys().then(end, () => {
        end(this.lastKnownCount);
      });
    });
  }
}
