/**
 * A negative cache for range reads: it remembers the ranges in which a read found only tombstones, so
 * that later reads can seek past them. For example, the finished jobs of a queue form one such range.
 * Each read of the queue's head extends it by the jobs that were finished since the previous read.
 *
 * Invariant: no key of the current state lies in a remembered range, because every put splits
 * the range around its key. The cache says nothing about older states. An engine snapshot therefore
 * applies its undo log on top of it, and does not use it for held iterators.
 *
 * A range is kept only if it contains a key of the tombstone sample. Any other range has so few
 * tombstones that a seek would save little.
 */
import { findFirstAtOrAfter } from '../engine-task.js';
import type { KeyRange, Pair } from '../engine.js';
import { countKeysBelow, fromKeyText, toKeyText } from '../key-text.js';
import { getSlotOrder, isWithinOneSlot } from '../keys.js';
import type { TombstoneSamples } from './tombstone-samples.js';

/** Beyond this size, the cache forgets the ranges with the fewest tombstones. */
export const emptyRangeBytesMax = 2 * 1024 * 1024;
/** The memory that a bound takes besides its key. */
const boundOverheadBytes = 128;

type TextRange = readonly [start: string, end: string];

export class EmptyRanges {
  /** An estimate of the cache's memory. */
  bytes = 0;
  private readonly samples: TombstoneSamples;
  /**
   * Holds the bounds of each slot's ranges in strictly ascending order: start, end, start, end and so
   * on. A key lies in a range if an odd number of bounds is at or below it.
   */
  private readonly boundsBySlot = new Map<number, string[]>();

  constructor(samples: TombstoneSamples) {
    this.samples = samples;
  }

  /** The engine calls this for every put, before any read has to see the key. */
  recordPut(key: Uint8Array): void {
    const slot = getSlotOrder(key);
    const bounds = this.boundsBySlot.get(slot);
    if (bounds === undefined) return;
    const text = toKeyText(key);
    const at = countBoundsUpTo(bounds, text);
    if (at % 2 === 0) return;
    this.replaceBounds(slot, at - 1, at + 1, [
      [bounds[at - 1] ?? '', text],
      [`${text}\0`, bounds[at] ?? ''],
    ]);
  }

  /** Remembers the gaps around `pairs`, which must be all that `range` holds now, in ascending order. */
  recordRead(range: KeyRange, pairs: readonly Pair[]): void {
    if (!isWithinOneSlot(range)) return;
    const slot = getSlotOrder(range.start);
    // Gap n lies before pair n. The outer gaps need no sample, because they may extend a known range.
    const gaps = new Set(this.boundsBySlot.has(slot) ? [0, pairs.length] : []);
    for (const key of this.samples.listKeys(range)) gaps.add(findFirstAtOrAfter(pairs, key));
    for (const gap of gaps) {
      const previous = pairs[gap - 1]?.key;
      const start = previous === undefined ? toKeyText(range.start) : `${toKeyText(previous)}\0`;
      this.addRange(slot, [start, toKeyText(pairs[gap]?.key ?? range.end)]);
    }
  }

  /** Cuts the known empty parts off both ends of a range. Returns undefined if nothing is left. */
  trimRange<Range extends KeyRange>(range: Range): Range | undefined {
    const bounds = this.boundsBySlot.get(getSlotOrder(range.start));
    if (bounds === undefined) return range;
    const [from, to] = findInnerBounds(bounds, range);
    const start = from % 2 === 0 ? range.start : fromKeyText(bounds[from] ?? '');
    const end = to % 2 === 0 ? range.end : fromKeyText(bounds[to - 1] ?? '');
    return Buffer.compare(start, end) < 0 ? { ...range, start, end } : undefined;
  }

  /** Returns the key at which a read of a trimmed range first meets an empty range, if it does. */
  findSplitKey(range: KeyRange & { readonly reverse?: boolean }): Uint8Array | undefined {
    const bounds = this.boundsBySlot.get(getSlotOrder(range.start));
    if (bounds === undefined) return undefined;
    const [from, to] = findInnerBounds(bounds, range);
    if (from >= to) return undefined;
    return fromKeyText(bounds[range.reverse === true ? to - 1 : from] ?? '');
  }

  /** Adds a range, and merges it with those that it overlaps or touches. */
  private addRange(slot: number, [start, end]: TextRange): void {
    if (start >= end) return;
    const bounds = this.boundsBySlot.get(slot) ?? [];
    let [from, to] = [countKeysBelow(bounds, start), countBoundsUpTo(bounds, end)];
    const mergedStart = from % 2 === 0 ? start : (bounds[--from] ?? '');
    const mergedEnd = to % 2 === 0 ? end : (bounds[to++] ?? '');
    this.replaceBounds(slot, from, to, [[mergedStart, mergedEnd]]);
  }

  /** Replaces a slot's bounds at the indexes [from, to) with those of the ranges that are worth keeping. */
  private replaceBounds(
    slot: number,
    from: number,
    to: number,
    ranges: readonly TextRange[],
  ): void {
    const bounds = this.boundsBySlot.get(slot) ?? [];
    const added = ranges.filter((range) => this.samples.countBetween(...range) > 0).flat();
    this.bytes += measureBounds(added) - measureBounds(bounds.splice(from, to - from, ...added));
    this.storeBounds(slot, bounds);
    if (this.bytes > emptyRangeBytesMax) this.evictRanges();
  }

  /** Frees half of the cache by raising the number of samples that a range must contain. */
  private evictRanges(): void {
    for (let samplesMin = 1; this.bytes > emptyRangeBytesMax / 2; samplesMin *= 2)
      for (const [slot, bounds] of this.boundsBySlot) {
        const kept: string[] = [];
        for (let at = 0; at < bounds.length; at += 2) {
          const [start = '', end = ''] = bounds.slice(at, at + 2);
          if (this.samples.countBetween(start, end) >= samplesMin) kept.push(start, end);
          else this.bytes -= measureBounds([start, end]);
        }
        this.storeBounds(slot, kept);
      }
  }

  private storeBounds(slot: number, bounds: string[]): void {
    if (bounds.length === 0) this.boundsBySlot.delete(slot);
    else this.boundsBySlot.set(slot, bounds);
  }
}

function countBoundsUpTo(bounds: readonly string[], key: string): number {
  const below = countKeysBelow(bounds, key);
  return bounds[below] === key ? below + 1 : below;
}

/** Returns the indexes [from, to) of the bounds that lie strictly inside a range. */
function findInnerBounds(
  bounds: readonly string[],
  { start, end }: KeyRange,
): readonly [from: number, to: number] {
  return [countBoundsUpTo(bounds, toKeyText(start)), countKeysBelow(bounds, toKeyText(end))];
}

function measureBounds(bounds: readonly string[]): number {
  return bounds.reduce((sum, { length }) => sum + length + boundOverheadBytes, 0);
}
