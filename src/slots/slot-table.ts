/**
 * A sparse array indexed by slot, implemented as a two-level page table. With thousands of slots,
 * each lookup in a Map causes two or three CPU cache misses, and a write does several lookups.
 * Pages keep the table small for a shard with few slots.
 */
import type { Slot } from './slot.js';

const pageBits = 8;
const pageLength = 1 << pageBits;

export class SlotTable<T> {
  /** The number of slots that have a value. */
  size = 0;
  private pages: ((T | undefined)[] | undefined)[] = [];

  get(slot: Slot): T | undefined {
    return this.pages[slot >> pageBits]?.[slot % pageLength];
  }

  /** Sets the value of a slot. The value undefined removes the entry. */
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

  /** Yields the entries in slot order. */
  *[Symbol.iterator](): Generator<readonly [Slot, T]> {
    for (const [number, page] of this.pages.entries())
      for (let at = 0; page !== undefined && at < pageLength; at++) {
        const value = page[at];
        if (value !== undefined) yield [(number * pageLength + at) as Slot, value];
      }
  }
}
