/**
 * Limits how many transactions read values at once. A batch stops reading when the node's memory is
 * full, but a transaction needs all its values, whose sizes are unknown until it has them. So each
 * counts with an assumed size, and waits for its turn if that does not fit.
 */
import { KiB } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';
import { Lifetime } from '../../runtime/lifetime.js';
import { Semaphore } from '../../runtime/semaphore.js';

/** A quarter of the default limit on a value. Assuming the limit would delay ordinary loads. */
export const assumedValueBytes = 256 * KiB;
/** A transaction that takes longer probably waits for a lock or a shard, and must not hold up others. */
export const turnMsMax = 500;

/** Starts a transaction, which calls `endTurn` when it has replied. */
type Start = (endTurn: () => void) => void;

export class TxnAdmission {
  private readonly clock: Clock;
  /** `CallMemory` limits the number of transactions that wait here. */
  private readonly semaphore: Semaphore;

  constructor(bytesMax: number, clock: Clock) {
    this.semaphore = new Semaphore(bytesMax);
    this.clock = clock;
  }

  add(bytes: number, start: Start): void {
    this.semaphore.enqueue(() => {
      const turn = new Lifetime();
      const endTurn = (): void => turn.end();
      const cancelTimer = this.clock.after(turnMsMax, endTurn);
      turn.onEnded(cancelTimer);
      turn.onEnded(() => this.semaphore.release(bytes));
      start(endTurn);
    }, bytes);
  }
}
