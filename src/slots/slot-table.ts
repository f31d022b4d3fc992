/**
 * A value for some of the slots. With thousands of slots a Map misses the CPU's cache two or three times for each look, and a
 * write looks several times. Pages keep the table small for a shard with few slots.
 */
import type { Slot } from './slot.js';

const pageBits = 8;
const pageLength = 1 << pageBits;

export class SlotTable<T> {
  size = 0;
  private pages: ((T | undefined)[] | undefined)[] = [];

  get(slot: Slot): T | undefined {
    return this.pages[slot >> pageBits]?.[slot % pageLength];
  }

  /** Undefined removes the slot. */
  set(slot: Slot, value: T | undefined): void {
    const page = (this.pages[slot >> pageBits] ??= new Array<T | undefined>(pageLength).fill(
      undefined,
    ));
    if (page[slot % pageLength] !== undefined) this.size--;
    if (value !== undefined) this.size++;
    page[slot % pageLength] = value;
  }

  clear(): void {
    this.pages = [];
    this.size = 0;
  }

  /** In the order of the slots. */
  *[Symbol.iterator](): Generator<readonly [Slot, T]> {
    for (const [number, page] of this.pages.entries())
      for (let at = 0; page !== undefined && at < pageLength; at++) {
        const value = page[at];
        if (value !== undefined) yield [(number * pageLength + at) as Slot, value];
      }
  }
}
