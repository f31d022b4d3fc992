/** The client's slot map: a sorted list of ranges that covers all slots. */
import type { SlotRangeInfo } from '../../../proto/messages.js';
import { slotCount } from '../../slots/slot.js';

export class SlotRanges {
  private readonly ranges: SlotRangeInfo[];

  constructor(ranges: readonly SlotRangeInfo[]) {
    this.ranges = [...ranges];
  }

  find(slot: number): SlotRangeInfo | undefined {
    return this.ranges[Math.max(0, this.countRangesUpTo(slot) - 1)];
  }

  /**
   * Applies the ranges of a TopologyChange. Each new range replaces the ranges that start within
   * it.
   */
  replace(changed: readonly SlotRangeInfo[]): void {
    for (const range of changed) {
      const at = this.countRangesUpTo(range.first - 1);
      this.ranges.splice(at, this.countRangesUpTo(range.last) - at, range);
    }
  }

  /** Counts the ranges that start at or before this slot, by binary search. */
  private countRangesUpTo(slot: number): number {
    let low = 0;
    let high = this.ranges.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.ranges[middle]?.first ?? slotCount) <= slot) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
