/**
 * Counts and skips the entries in a range of a stored score index, without the job's own changes.
 *
 * Two methods take turns until one of them finishes: reading the range itself, and searching for the
 * ranks of its ends. The first is faster for a short range in a set that the rank cache does not know.
 */
import { damageError } from '../damage.js';
import type { ElementId, StoredElements } from '../stored-elements.js';
import {
  countPage,
  findResult,
  hasRunOut,
  type Landmark,
  type RankSearch,
  type RankTarget,
} from './rank-search.js';

/** The ids from `from` up to, but not including, `to`. */
export interface IdRange {
  readonly from: ElementId;
  readonly to: ElementId;
}

export interface SkippedEntries {
  readonly count: number;
  /** The id that separates the skipped entries from the rest, or undefined if the range has ended. */
  readonly edge: ElementId | undefined;
}

/** A computation that yields whenever another one may take a turn. */
type Steps<T> = AsyncGenerator<void, T>;

/** The first page is short, because the range may end after a few members. */
const firstPageLength = 32;
/** Every page after the first has up to this many members. */
const pageLength = 256;

export class StoredRanks {
  private readonly elements: StoredElements;
  private readonly low: Landmark;
  private readonly high: Landmark;

  /** `bounds` must cover all `size` entries of the index. */
  constructor(elements: StoredElements, bounds: IdRange, size: number) {
    this.elements = elements;
    this.low = { id: bounds.from, rank: 0 };
    this.high = { id: bounds.to, rank: size };
  }

  /** Skips up to `countMax` entries at the start of a range, or with `reverse` at its end. */
  async skip(range: IdRange, countMax: number, reverse = false): Promise<SkippedEntries> {
    const isOpenBelow = range.from.compare(this.low.id) <= 0;
    const isOpenAbove = range.to.compare(this.high.id) >= 0;
    const from = isOpenBelow ? this.low.id : range.from;
    const to = isOpenAbove ? this.high.id : range.to;
    if (from.compare(to) >= 0) return { count: 0, edge: undefined };
    const methods = [this.skipByRanks({ from, to }, countMax, reverse)];
    // If the range starts at an end of the index, both methods would read the same entries.
    const startsAtEnd = reverse ? isOpenAbove : isOpenBelow;
    if (!startsAtEnd) methods.unshift(this.skipByReading({ from, to }, countMax, reverse));
    for (;;)
      for (const method of methods) {
        const step = await method.next();
        if (step.done === true) return step.value;
      }
  }

  private async *skipByReading(
    range: IdRange,
    countMax: number,
    reverse: boolean,
  ): Steps<SkippedEntries> {
    const rest = { ...range, reverse };
    for (let count = 0; ;) {
      const lengthMax = Math.min(countMax - count, count === 0 ? firstPageLength : pageLength);
      const page = await countPage(this.elements, { ...rest, lengthMax });
      count += page.count;
      if (page.isLast) return { count, edge: undefined };
      if (count === countMax) return { count, edge: page.edge };
      rest[reverse ? 'to' : 'from'] = page.edge;
      yield;
    }
  }

  private async *skipByRanks(
    { from, to }: IdRange,
    countMax: number,
    reverse: boolean,
  ): Steps<SkippedEntries> {
    const start = yield* this.search({ kind: 'id', id: reverse ? to : from });
    const rank = reverse ? start.rank - countMax : start.rank + countMax;
    if (rank > 0 && rank < this.high.rank) {
      const { id } = yield* this.search({ kind: 'rank', rank });
      if (id.compare(from) >= 0 && id.compare(to) <= 0) return { count: countMax, edge: id };
    }
    const end = yield* this.search({ kind: 'id', id: reverse ? from : to });
    return { count: Math.abs(end.rank - start.rank), edge: undefined };
  }

  private async *search(target: RankTarget): Steps<Landmark> {
    let search: RankSearch = { target, low: this.low, high: this.high };
    for (let steps = 0; ; steps++) {
      const result = findResult(search);
      if (result !== undefined) return result;
      if (hasRunOut(search))
        throw damageError(this.elements, 'its score bounds hold fewer members than its count');
      if (steps > 0) yield;
      search = await this.elements.advanceRankSearch(search, this.high.rank);
    }
  }
}
