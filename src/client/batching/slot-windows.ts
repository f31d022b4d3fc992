/**
 * A sliding window per slot that limits how far writes may run ahead of the oldest unanswered one.
 *
 * To deduplicate retries, the server remembers a client's last 1,024 writes in each slot. An older
 * write can no longer be retried safely, so its outcome would stay unknown. The window keeps
 * the newest sent write fewer than 500 positions ahead of the oldest unanswered one. Fewer than
 * 1,000 writes can therefore be applied after any unanswered write, and the server still recognizes
 * its retry.
 */
import type { Slot } from '../../slots/slot.js';
import { TransientMap } from '../../runtime/transient-map.js';

const writesPerWindowMax = 500;

interface WriteWindow<Write> {
  /**
   * The writes that may be sent, in order, starting with the oldest unanswered one. A later write
   * that has finished is replaced by undefined, because it still takes up its place in the window.
   */
  readonly admitted: (Write | undefined)[];
  /** Writes that wait for space in the window, oldest first. Most windows never have any. */
  waiting: Set<Write> | undefined;
  /**
   * An iterator over `waiting`. It is reused, because each new iterator of a Set would first skip all
   * deleted entries.
   */
  nextWaiting?: Iterator<Write, undefined>;
}

export class PerSlotWriteLimiter<Write extends object> {
  private readonly windowsBySlot = new TransientMap<Slot, WriteWindow<Write>>();
  private readonly onWriteAdmitted: (write: Write) => void;

  /** `onWriteAdmitted` is called when a write enters the window and may be sent. */
  constructor(admit: (write: Write) => void) {
    this.onWriteAdmitted = admit;
  }

  addWrite(slot: Slot, write: Write): void {
    const window = this.windowsBySlot.get(slot);
    if (window === undefined) {
      this.windowsBySlot.set(slot, { admitted: [write], waiting: undefined });
      this.onWriteAdmitted(write);
    } else if (window.admitted.length < writesPerWindowMax) this.admit(window, write);
    else (window.waiting ??= new Set()).add(write);
  }

  /** Removes a write that the client will not send again, whether or not it was answered. */
  removeWrite(slot: Slot, write: Write): void {
    const window = this.windowsBySlot.get(slot);
    if (window === undefined) return;
    const { admitted, waiting } = window;
    const index = waiting?.delete(write) === true ? -1 : admitted.indexOf(write);
    if (index < 0) return;
    admitted[index] = undefined;
    while (admitted.length > 0 && admitted[0] === undefined) admitted.shift();
    while (waiting !== undefined && waiting.size > 0 && admitted.length < writesPerWindowMax) {
      const next = (window.nextWaiting ??= waiting.values()).next().value;
      if (next === undefined) throw new Error('a waiting write was skipped');
      waiting.delete(next);
      this.admit(window, next);
    }
    if (admitted.length === 0) this.windowsBySlot.delete(slot);
  }

  private admit({ admitted }: WriteWindow<Write>, write: Write): void {
    admitted.push(write);
    this.onWriteAdmitted(write);
  }
}
