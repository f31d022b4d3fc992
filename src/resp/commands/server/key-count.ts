/**
 * The number of keys for INFO. Counting asks the leader of every shard, but clients send INFO to see whether a node is
 * ready, so it must be answered also while a shard has no leader. The last known count stands in then.
 */
import type { Clock } from '../../../observe/clock.js';

const waitMsMax = 500;

export class KeyCount {
  private readonly clock: Clock;
  private readonly count: () => Promise<number>;
  private known: number | undefined;
  /** Resolves when the running count ends or is overdue. All callers share it. */
  private counting: Promise<void> | undefined;

  constructor(clock: Clock, count: () => Promise<number>) {
    this.clock = clock;
    this.count = count;
  }

  /** Resolves with undefined if no count has succeeded yet. */
  async read(): Promise<number | undefined> {
    await (this.counting ??= this.refresh());
    return this.known;
  }

  private refresh(): Promise<void> {
    return new Promise((resolve) => {
      const cancel = this.clock.after(waitMsMax, resolve);
      const end = (keys: number | undefined): void => {
        cancel();
        [this.known, this.counting] = [keys, undefined];
        resolve();
      };
      this.count().then(end, () => {
        end(this.known);
      });
    });
  }
}
