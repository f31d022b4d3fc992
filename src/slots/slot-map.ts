/** The slot map: an immutable, versioned list of slot ranges with the shard that owns each. */
import { slotCount, type Slot } from './slot.js';
import { mergeSpans, type SlotSpan } from './slot-spans.js';

export interface SlotRange {
  readonly first: number;
  /** The last slot of the range, inclusive. */
  readonly last: number;
  readonly shard: number;
  /** The ownership epoch, which increases whenever these slots move to another shard. */
  readonly epoch: number;
}

/** The ranges are sorted, adjacent and cover all slots, so every slot has exactly one owner. */
export interface SlotMap {
  /** The version increases with every change to the map. */
  readonly version: number;
  readonly ranges: readonly SlotRange[];
}

/** Returns the range that contains a slot, by binary search. */
export function findSlotRange(map: SlotMap, slot: Slot): SlotRange {
  let low = 0;
  let high = map.ranges.length - 1;
  while (low < high) {
    const middle = (low + high) >> 1;
    if ((map.ranges[middle]?.last ?? slotCount) < slot) low = middle + 1;
    else high = middle;
  }
  const found = map.ranges[low];
  if (found === undefined || slot < found.first || slot > found.last) {
    throw new RangeError(`slot map ${map.version} does not cover slot ${slot}`);
  }
  return found;
}

/** Returns the slots that a shard owns, as merged spans. */
export function listShardSpans(slots: readonly SlotRange[], shard: number): readonly SlotSpan[] {
  return mergeSpans(slots.filter((range) => range.shard === shard));
}

/**
 * Returns a copy of the ranges in which each of `parts` replaces the slots that it covers. Each
 * part must lie within one existing range.
 */
export function overlayRanges(
  slots: readonly SlotRange[],
  parts: readonly SlotRange[],
): readonly SlotRange[] {
  const after: SlotRange[] = [];
  const append = (range: SlotRange): void => {
    const before = after.at(-1);
    if (before?.shard === range.shard && before.epoch === range.epoch)
      after[after.length - 1] = { ...before, last: range.last };
    else after.push(range);
  };
  let at = 0;
  for (const range of slots) {
    let { first } = range;
    for (let part = parts[at]; part !== undefined && part.first <= range.last; part = parts[++at]) {
      if (part.first > first) append({ ...range, first, last: part.first - 1 });
      append(part);
      first = part.last + 1;
    }
    // An unchanged range keeps its object identity, which makes comparing two maps fast.
    if (first === range.first) append(range);
    else if (first <= range.last) append({ ...range, first });
  }
  return after;
}
