/** The client's slot map: ascending ranges that cover all slots. */
import type { SlotRangeInfo } from '../../../proto/messages.js';
import { slotCount } from '../../slots/slot.js';

export class SlotRanges {
  private readonly ranges: SlotRangeInfo[];

  constructor(ranges: readonly SlotRangeInfo[]) {
    this.ranges = [...ranges];
  }

  of(slot: number): SlotRangeInfo | undefined {
    return this.ranges[Math.max(0, this.countUpTo(slot) - 1)];
  }

  /** Takes the ranges of a TopologyChange: each replaces those that begin within it. */
  replace(changed: readonly SlotRangeInfo[]): void {
    for (const range of changed) {
      const at = this.countUpTo(range.first - 1);
      this.ranges.splice(at, this.countUpTo(range.last) - at, range);
    }
  }

  /** Counts the ranges that begin at this slot or before it. */
  private countUpTo(slot: number): number {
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
