/**
 * Limits the time that the page reads of one slot take in an event-loop tick. Jobs yield after
 * a number of elements, but a page of one element can take long if it skips many tombstones. Each slot
 * has its own limit, so that reads of other slots do not queue behind such pages.
 */
import { setImmediate as nextTick } from 'node:timers/promises';
import type { KeyRange } from '../engine.js';
import { getSlotOrder } from '../keys.js';

const tickMsMax = 10;
/** A quicker read is not counted, so that ordinary reads schedule no callback. */
const countedMsMin = 0.1;

export class PagePacer {
  private readonly spentMsBySlot = new Map<number, number>();
  private tickEnded: Promise<void> | undefined;

  /** Returns a promise for the next tick if the range's slot has used up its time in this one. */
  yieldIfDue({ start }: KeyRange): Promise<void> | undefined {
    const spentMs = this.spentMsBySlot.get(getSlotOrder(start)) ?? 0;
    return spentMs >= tickMsMax ? this.tickEnded : undefined;
  }

  /** Runs a read, and charges its duration to the range's slot. */
  measureRead<T>({ start }: KeyRange, read: () => T): T {
    const startMs = performance.now();
    const result = read();
    const ms = performance.now() - startMs;
    if (ms < countedMsMin) return result;
    const { spentMsBySlot } = this;
    if (spentMsBySlot.size === 0) this.tickEnded = nextTick().then(() => spentMsBySlot.clear());
    const slot = getSlotOrder(start);
    spentMsBySlot.set(slot, (spentMsBySlot.get(slot) ?? 0) + ms);
    return result;
  }
}
