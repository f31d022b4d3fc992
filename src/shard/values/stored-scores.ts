/**
 * Range queries on an expanded sorted set, by merging its stored score index with the job's
 * uncommitted changes.
 *
 * The engine must skip each deleted entry until compaction removes it. For example, a queue that is
 * consumed with ZPOPMIN leaves all its deleted entries at the low end. So the set's metadata stores
 * the first and last id (its *score bounds*), and no read goes beyond them.
 */
import { prefixUpperBound } from '../../../storage/index.js';
import { pickHigherKey, pickLowerKey } from '../../runtime/bytes.js';
import type { CollectionMetadata, ScoreBounds } from './collection-value.js';
import { damageError, requireCount } from './damage.js';
import {
  lowestBound,
  highestBound,
  compareScoredMembers,
  encodeBound,
  decodeScoreId,
  type RangeBound,
  type ScoredMember,
  type ScoreRange,
  type Selection,
} from './score-order.js';
import type { ElementId, ElementRange, StoredElements } from './stored-elements.js';
import type { WorkMeter } from './work-meter.js';
import { StoredRanks } from './ranks/stored-ranks.js';
import { isLastElementPage } from './page-end.js';
import { pageLength, splitIntoPages } from './pages.js';

/** The members that the job has set or removed. */
export interface ChangedScores {
  /** Returns whether the job has set or removed this member. */
  readonly has: (member: Buffer) => boolean;
  /** Counts all entries of the index whose members the job has set or removed. */
  readonly countAllShadowed: () => number;
  /** Counts the changed members in a range that still exist. */
  readonly count: (range: ScoreRange) => number;
  /** Counts the entries of the index in a range whose members the job has set or removed. */
  readonly countShadowed: (range: ScoreRange) => Promise<number>;
  /** Returns the changed members in a range that still exist, in the requested order. */
  readonly select: (range: Selection) => readonly ScoredMember[];
}

interface IndexScan {
  readonly from: RangeBound;
  readonly to: RangeBound;
  readonly isReversed: boolean;
  /** The expected number of members needed, which sets the size of the first page. */
  readonly length: number;
}

/** The next page of a walk over the index. The caller can prefetch it, and must then read it once. */
interface UnreadPage {
  readonly range: ElementRange;
  readonly readPage: () => readonly ScoredMember[];
}

const pageLengthMin = 8;
/** A longer score bound is truncated, and then covers all ids with that prefix. */
const boundBytesMax = 128;

export class StoredScores {
  private readonly elements: StoredElements;
  private readonly changedMembers: ChangedScores;
  /**
   * The id range that can still contain stored members that the job has not changed. Scans stay
   * inside it, so that repeated pops from one end do not reread the members already removed.
   */
  private readonly unchangedRange: { from: ElementId; to: ElementId };
  private readonly scoreBounds: ScoreBounds | undefined;
  /** The number of entries in the index, according to the metadata. */
  private readonly size: number;
  private readonly ranks: StoredRanks;
  private loadedBounds: Record<keyof ScoreBounds, ElementId | undefined> | undefined;

  constructor({ elements, scoreBounds, size }: CollectionMetadata, changed: ChangedScores) {
    this.elements = elements;
    this.changedMembers = changed;
    this.scoreBounds = scoreBounds;
    this.size = size;
    this.unchangedRange = scoreBounds
      ? { from: scoreBounds.first, to: Buffer.from(prefixUpperBound(scoreBounds.last)) }
      : { from: encodeBound(lowestBound), to: encodeBound(highestBound) };
    this.ranks = new StoredRanks(elements, this.unchangedRange, size);
  }

  /** Throws KvError if the bounds exclude a member that has a record. */
  requireWithinBounds(stored: ScoredMember): void {
    if (!isWithinBounds(encodeScoreBound(stored), this.scoreBounds))
      throw damageError(this.elements, 'one of its members lies outside its score bounds');
  }

  /** Returns the first or last unchanged id of the index as a score bound, or undefined if none. */
  findBound(side: keyof ScoreBounds): ElementId | undefined {
    if (this.loadedBounds !== undefined) return this.loadedBounds[side];
    const search = this.searchBound(side);
    for (let step = search.next(); ; step = search.next())
      if (step.done === true) return step.value;
  }

  /** Finds both bounds in advance, so that `findBound` reads nothing. */
  async loadBounds(): Promise<void> {
    const load = async (side: keyof ScoreBounds): Promise<ElementId | undefined> => {
      const search = this.searchBound(side);
      for (let step = search.next(); ; step = search.next()) {
        if (step.done === true) return step.value;
        await this.elements.prepareScorePage(step.value);
      }
    };
    this.loadedBounds = { first: await load('first'), last: await load('last') };
  }

  /** Searches for a bound, and yields the range of each page before it reads that page. */
  private *searchBound(side: keyof ScoreBounds): Generator<ElementRange, ElementId | undefined> {
    const bound = this.scoreBounds?.[side];
    const isUntruncated = bound !== undefined && bound.length < boundBytesMax;
    if (isUntruncated && !this.changedMembers.has(decodeScoreId(bound).member)) return bound;
    const scan = { from: lowestBound, to: highestBound, isReversed: side === 'last', length: 1 };
    for (const { range, readPage } of this.iterateUnchanged(scan)) {
      yield range;
      const [next] = readPage();
      if (next !== undefined) return encodeScoreBound(next);
    }
    return undefined;
  }

  /** Yields the selected members page by page. They do not count against the job's read limit. */
  async *iterate(selection: Selection, work: WorkMeter): AsyncGenerator<readonly ScoredMember[]> {
    const { isReversed = false, count = Infinity } = selection;
    if (count <= 0) return;
    const {
      from = lowestBound,
      to = highestBound,
      offset = 0,
    } = await this.shortenOffset(selection, work.thresholds.shortOffsetMax);
    const end = offset + count;
    let passed = 0;
    for await (const page of this.iterateMerged({ from, to, isReversed, length: end }, work)) {
      yield* splitIntoPages(page.slice(Math.max(0, offset - passed), Math.max(0, end - passed)));
      passed += page.length;
      if (passed >= end) return;
    }
  }

  async count({ from = lowestBound, to = highestBound }: ScoreRange): Promise<number> {
    const { count } = await this.ranks.skip(
      { from: encodeBound(from), to: encodeBound(to) },
      Infinity,
    );
    const shadowed = await this.changedMembers.countShadowed({ from, to });
    return count - shadowed + this.changedMembers.count({ from, to });
  }

  /**
   * Returns an equivalent selection with a later start and a small offset. A rank search skips only
   * stored entries. If the job has added members among them, a step may exceed the offset, and is
   * then repeated with fewer entries.
   */
  private async shortenOffset(selection: Selection, shortOffsetMax: number): Promise<Selection> {
    const { from = lowestBound, to = highestBound, isReversed = false } = selection;
    const [near, far] = isReversed ? (['to', 'from'] as const) : (['from', 'to'] as const);
    const rest = { from, to, offset: selection.offset ?? 0 };
    for (let step = rest.offset; step > shortOffsetMax;) {
      const ids = { from: encodeBound(rest.from), to: encodeBound(rest.to) };
      const { count, edge } = await this.ranks.skip(ids, step, isReversed);
      const bound = edge === undefined ? rest[far] : { ...decodeScoreId(edge), isAfter: false };
      const skipped = { ...rest, [far]: bound };
      const added = this.changedMembers.count(skipped);
      const passed = count + added - (await this.changedMembers.countShadowed(skipped));
      if (passed > rest.offset) {
        step = Math.max(Math.min(rest.offset - added, count - 1), Math.floor(count / 2));
        continue;
      }
      rest[near] = bound;
      step = rest.offset = edge === undefined ? 0 : rest.offset - passed;
    }
    return rest;
  }

  /**
   * Merges the unchanged members of the index with those that the job has set, in scan order.
   * Only the first `scan.length` members are valid.
   */
  private async *iterateMerged(
    scan: IndexScan,
    work: WorkMeter,
  ): AsyncGenerator<readonly ScoredMember[]> {
    const { from, to, isReversed, length: count } = scan;
    const [near, far] = isReversed ? (['to', 'from'] as const) : (['from', 'to'] as const);
    const unchangedRange = { from, to };
    for (const { range, readPage } of this.iterateUnchanged(scan)) {
      await this.elements.prepareScorePage(range);
      const page = readPage();
      const last = page.at(-1);
      if (last === undefined) continue;
      const cut = { ...last, isAfter: !isReversed };
      const changed = this.changedMembers.select({
        ...unchangedRange,
        [far]: cut,
        isReversed,
        count,
      });
      yield changed.length === 0
        ? page
        : await work.sort(
            page.concat(changed),
            isReversed ? (left, right) => compareScoredMembers(right, left) : compareScoredMembers,
          );
      unchangedRange[near] = cut;
    }
    yield this.changedMembers.select({ ...unchangedRange, isReversed, count });
  }

  /**
   * Iterates over the members of the index that the job has not changed, page by page. Throws KvError if
   * a walk over all of them finds another number than the metadata implies.
   */
  private *iterateUnchanged(scan: IndexScan): Generator<UnreadPage> {
    const { isReversed } = scan;
    const near = isReversed ? 'to' : 'from';
    const range = {
      // The first id wins a tie, which matters because `iterateUnchanged` compares by identity.
      from: pickHigherKey(this.unchangedRange.from, encodeBound(scan.from)),
      to: pickLowerKey(this.unchangedRange.to, encodeBound(scan.to)),
    };
    let isAtEdge = range[near] === this.unchangedRange[near];
    const isWhole = range.from === this.unchangedRange.from && range.to === this.unchangedRange.to;
    let foundCount = this.changedMembers.countAllShadowed();
    let length = Math.max(scan.length, pageLengthMin);
    const readPage = (pageRange: ElementRange): readonly ScoredMember[] => {
      const entries = this.elements.readScorePage(pageRange);
      const page = entries.map(({ id }) => decodeScoreId(id));
      const last = page.at(-1);
      length = isLastElementPage(this.elements, entries, pageRange.lengthMax) ? 0 : 2 * length;
      if (last === undefined) return [];
      range[near] = encodeBound({ ...last, isAfter: !isReversed });
      const left = page.filter(({ member }) => !this.changedMembers.has(member));
      foundCount += left.length;
      if (foundCount > this.size)
        throw damageError(this.elements, 'its score index has more members than its count');
      const [next] = left;
      if (isAtEdge)
        this.unchangedRange[near] = next
          ? encodeBound({ ...next, isAfter: isReversed })
          : range[near];
      isAtEdge &&= next === undefined;
      return left;
    };
    // The last page ends the walk by setting the length to 0.
    while (length > 0) {
      const lengthMax = Math.min(length, pageLength);
      const pageRange = { ...range, reverse: isReversed, lengthMax };
      yield { range: pageRange, readPage: () => readPage(pageRange) };
    }
    if (isWhole) requireCount(this.elements, 'members in score order', this.size, foundCount);
  }
}

export function isWithinBounds(indexId: ElementId, bounds: ScoreBounds | undefined): boolean {
  if (bounds === undefined) return true;
  const id = indexId.subarray(0, boundBytesMax);
  return id.compare(bounds.first) >= 0 && id.compare(bounds.last) <= 0;
}

export function encodeScoreBound(scored: ScoredMember): ElementId {
  return encodeBound({ ...scored, isAfter: false }).subarray(0, boundBytesMax);
}
