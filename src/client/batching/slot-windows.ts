/**
 * A sliding window per slot that limits how far writes may run ahead of the oldest unanswered one.
 *
 * To deduplicate retries, the server remembers a client's last 1,024 writes in each slot. An older
 * write can no longer be retried safely, so its outcome would stay unknown (D21). The window keeps
 * the newest sent write fewer than 500 positions ahead of the oldest unanswered one. Fewer than
 * 1,000 writes can therefore be applied after any unanswered write, and the server still recognizes
 * its retry.
 */
import type { Slot } from '../../slots/slot.js';
import { TransientMap } from '../../transient-map.js';
import type { Operation } from './operation.js';

const writesPerWindowMax = 500;

interface WriteWindow {
  /** The position that the next write gets, counting from 0. */
  nextPosition: number;
  /** All writes below this position have finished. */
  lowestOpenPosition: number;
  readonly positionByOperation: Map<Operation, number>;
  readonly openPositions: Set<number>;
  /** Writes that wait for space in the window, oldest first. */
  readonly waiting: Set<Operation>;
}

export class PerSlotWriteLimiter {
  private readonly windowsBySlot = new TransientMap<Slot, WriteWindow>();
  private readonly onWriteAdmitted: (operation: Operation) => void;

  /** `onWriteAdmitted` is called when a write enters the window and may be sent. */
  constructor(admit: (operation: Operation) => void) {
    this.onWriteAdmitted = admit;
  }

  addWrite(slot: Slot, operation: Operation): void {
    let window = this.windowsBySlot.get(slot);
    if (window === undefined) {
      window = {
        nextPosition: 0,
        lowestOpenPosition: 0,
        positionByOperation: new Map(),
        openPositions: new Set(),
        waiting: new Set(),
      };
      this.windowsBySlot.set(slot, window);
    }
    window.waiting.add(operation);
    this.admitWaitingWrites(slot, window);
  }

  /** Removes a write that the client will not send again, whether or not it was answered. */
  removeWrite(slot: Slot, operation: Operation): void {
    const window = this.windowsBySlot.get(slot);
    if (window === undefined) return;
    window.waiting.delete(operation);
    const position = window.positionByOperation.get(operation);
    if (position === undefined) return;
    window.positionByOperation.delete(operation);
    window.openPositions.delete(position);
    while (
      window.lowestOpenPosition < window.nextPosition &&
      !window.openPositions.has(window.lowestOpenPosition)
    )
      window.lowestOpenPosition += 1;
    this.admitWaitingWrites(slot, window);
  }

  private admitWaitingWrites(slot: Slot, window: WriteWindow): void {
    for (const operation of window.waiting) {
      if (window.nextPosition - window.lowestOpenPosition >= writesPerWindowMax) return;
      window.waiting.delete(operation);
      const position = window.nextPosition++;
      window.positionByOperation.set(operation, position);
      window.openPositions.add(position);
      this.onWriteAdmitted(operation);
    }
    if (window.positionByOperation.size === 0 && window.waiting.size === 0)
      this.windowsBySlot.delete(slot);
  }
}
