/**
 * Limits how many transactions read values at once. A batch stops reading when the node's memory is
 * full, but a transaction needs all its values, whose sizes are unknown until it has them. So each
 * counts with an assumed size, and waits for its turn if that does not fit.
 */
import { KiB } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';

/** A quarter of the default limit on a value. Assuming the limit would delay ordinary loads. */
export const assumedValueBytes = 256 * KiB;
/** A transaction that takes longer probably waits for a lock or a shard, and must not hold up others. */
export const turnMsMax = 500;

/** Starts a transaction, which calls `endTurn` when it has replied. */
type Start = (endTurn: () => void) => void;

export class TxnAdmission {
  private bytes = 0;
  private readonly bytesMax: number;
  private readonly clock: Clock;
  /** The calls in arrival order. `CallMemory` limits their number. */
  private readonly waiting: { readonly bytes: number; readonly start: Start }[] = [];
  private isStarting = false;

  constructor(bytesMax: number, clock: Clock) {
    this.bytesMax = bytesMax;
    this.clock = clock;
  }

  add(bytes: number, start: Start): void {
    this.waiting.push({ bytes, start });
    this.startWaiting();
  }

  private startWaiting(): void {
    // A refused transaction ends its turn at once, and thousands of them would overflow the stack.
    if (this.isStarting) return;
    this.isStarting = true;
    while (this.bytes < this.bytesMax) {
      const next = this.waiting.shift();
      if (next === undefined) break;
      next.start(this.beginTurn(next.bytes));
    }
    this.isStarting = false;
  }

  private beginTurn(bytes: number): () => void {
    let heldBytes = bytes;
    const endTurn = (): void => {
      cancelTimer();
      this.bytes -= heldBytes;
      heldBytes = 0;
      this.startWaiting();
    };
    const cancelTimer = this.clock.after(turnMsMax, endTurn);
    this.bytes += bytes;
    return endTurn;
  }
}
