/**
 * Chooses slots by their weight, which is their size in bytes. Hashing gives
 * most slots about the same weight, but a hash tag or a numbered database can make one slot heavier
 * than all others together, and a slot cannot be divided. The functions are pure.
 */
import { KiB } from '../runtime/bytes.js';
import type { Slot } from './slot.js';
import { iterateSlots, toSortedSpans, splitSlotsEvenly, type SlotSpan } from './slot-spans.js';

/** A weight for each slot. A missing slot weighs 0. */
export type SlotWeights = ReadonlyMap<number, number>;

/** `pickSlots` treats a slot as heavy if it takes more than this fraction of the budget. */
const heavyShare = 0.05;
/**
 * A division into equal numbers of slots is accepted if each part is within this fraction of its
 * target size.
 */
export const sizeTolerance = 0.1;
/**
 * Size differences up to this many bytes are ignored, because they say nothing about how the data
 * will grow.
 */
export const negligibleBytes = 128 * KiB;

export function sumWeights(slots: Iterable<number>, weights: SlotWeights): number {
  let sum = 0;
  for (const slot of slots) sum += weights.get(slot) ?? 0;
  return sum;
}

export function sortHeaviestFirst<S extends number>(slots: Iterable<S>, weights: SlotWeights): S[] {
  return [...slots].sort((a, b) => (weights.get(b) ?? 0) - (weights.get(a) ?? 0));
}

/**
 * Picks slots whose total weight comes close to `budget` without exceeding it. It first takes the
 * heavy slots that fit, heaviest first, and then light ones from the end of the list, so that they
 * form few ranges. Up to `count` slots are picked even if they weigh little or nothing.
 */
export function pickSlots(
  slots: readonly Slot[],
  weights: SlotWeights,
  budget: number,
  count = 0,
): readonly Slot[] {
  const weigh = (slot: number): number => weights.get(slot) ?? 0;
  let left = budget;
  const tryTake = (slot: Slot): boolean => {
    if (weigh(slot) > left) return false;
    left -= weigh(slot);
    return true;
  };
  const isHeavy = (slot: Slot): boolean => weigh(slot) > heavyShare * budget;
  const heavy = sortHeaviestFirst(slots.filter(isHeavy), weights).filter(tryTake);
  const light: Slot[] = [];
  for (const slot of slots.toReversed()) {
    if (isHeavy(slot)) continue;
    if (!tryTake(slot)) break;
    light.push(slot);
  }
  const isWorthMoving = sumWeights(light, weights) >= heavyShare * budget;
  const useful = isWorthMoving ? light.findLastIndex((slot) => weigh(slot) > 0) + 1 : 0;
  return [...heavy, ...light.slice(0, Math.max(useful, count - heavy.length))];
}

/**
 * Divides a shard's slots into `parts` parts of similar size for a split, and returns the parts
 * that move to other shards. There must be at least `parts` slots. Equal numbers of slots are
 * preferred, because they also grow equally. Otherwise the largest slot stays, so that it is not
 * copied.
 */
export function divideSlots(
  spans: readonly SlotSpan[],
  sizes: SlotWeights,
  parts: number,
): readonly (readonly SlotSpan[])[] {
  const slots = [...iterateSlots(spans)];
  const share = sumWeights(slots, sizes) / parts;
  const even = splitSlotsEvenly(spans, parts);
  const tolerance = Math.max(sizeTolerance * share, negligibleBytes);
  if (even.every((part) => Math.abs(sumWeights(iterateSlots(part), sizes) - share) <= tolerance))
    return even.slice(1);
  const [largest = 0] = sortHeaviestFirst(slots, sizes);
  let movable = slots.filter((slot) => slot !== largest);
  const moved: (readonly SlotSpan[])[] = [];
  for (let left = parts - 1; left > 0; left--) {
    const bytes = sumWeights(movable, sizes);
    const total = Math.min(bytes / left, (bytes + (sizes.get(largest) ?? 0)) / (left + 1));
    const count = Math.floor(slots.length / parts);
    const picked = pickSlots(movable, sizes, total, count);
    // This part and each later one must get at least one slot.
    const part = new Set(
      picked.length === 0 ? movable.slice(-1) : picked.slice(0, movable.length - left + 1),
    );
    moved.unshift(toSortedSpans([...part]));
    movable = movable.filter((slot) => !part.has(slot));
  }
  return moved;
}
