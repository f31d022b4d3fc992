/**
 * Converts between the ids of a sorted set's score index and their ranks. The engine stores no counts,
 * so a search counts entries, starting from the nearest *landmarks*: ids whose rank is known. Both ends
 * of the index are landmarks, and the rank cache remembers those that earlier searches have passed.
 *
 * For example, the first ZRANK of the tenth best among 500,000 members reads one page from each end.
 * The first ZRANK of a member in the middle reads the whole index. Later ones read about one page.
 */
import { scoreBytes, successorId } from '../element-codec.js';
import { isLastElementPage } from '../page-end.js';

/** A position in the score index. The id need not belong to a member. */
export interface Landmark {
  readonly id: Buffer;
  /** The number of entries whose ids are lower. */
  readonly rank: number;
}

/** A search looks for the rank of an id, or for an id with a given rank. */
export type RankTarget =
  { readonly kind: 'id'; readonly id: Buffer } | { readonly kind: 'rank'; readonly rank: number };

/** The state of a search, whose target lies between the two landmarks. */
export interface RankSearch {
  readonly target: RankTarget;
  readonly low: Landmark;
  readonly high: Landmark;
}

/** The cached landmarks of one sorted set, with the ranks that they have in one snapshot. */
export interface KnownLandmarks {
  findNear(target: RankTarget): readonly Landmark[];
  add(landmark: Landmark): void;
}

/** The result of counting one page of the score index. */
export interface CountedPage {
  readonly count: number;
  /** The id that separates the counted entries from the rest of the range. */
  readonly edge: Buffer;
  /** True if the range is known to have no further entries. */
  readonly isLast: boolean;
}

/** Selects up to `lengthMax` ids from `from` up to, but not including, `to`. */
interface PageRange {
  readonly from: Buffer;
  readonly to: Buffer;
  readonly lengthMax: number;
  readonly reverse?: boolean;
}

type ScorePage = readonly { readonly id: Buffer; readonly content: Buffer }[];

/** The members of `StoredElements` that read the score index. */
interface ScorePages {
  readonly fullPageBytesMin: number;
  prepareScorePage(range: PageRange): Promise<void> | undefined;
  readScorePage(range: PageRange): ScorePage;
}

/** A search reads this many entries at a time, and leaves a landmark after each page. */
export const rankPageLength = 128;

/** Returns the landmark at the target, or undefined if the search has not reached it yet. */
export function findResult({ target, low, high }: RankSearch): Landmark | undefined {
  if (compareWithTarget(low, target) >= 0) return low;
  return compareWithTarget(high, target) <= 0 ? high : undefined;
}

/**
 * Returns whether a search has no members left to read, but has not reached its target. That
 * happens only in a damaged sorted set.
 */
export function hasRunOut(search: RankSearch): boolean {
  return findResult(search) === undefined && search.low.id.compare(search.high.id) >= 0;
}

/** Moves the landmarks of a search closer to its target, by reading at most one page from each side. */
export async function advanceSearch(
  start: RankSearch,
  index: ScorePages,
  known?: KnownLandmarks,
): Promise<RankSearch> {
  // A search that has run out would be sent again forever.
  if (hasRunOut(start))
    throw new Error('the score index has fewer entries than its sorted set has members');
  let search = (known?.findNear(start.target) ?? []).reduce(narrowSearch, start);
  for (const range of planPages(search)) {
    if (findResult(search) !== undefined) break;
    const page = await readPage(index, range);
    const { count, edge } = summarizePage(index, page, range);
    const isReversed = range.reverse === true;
    const rank = isReversed ? search.high.rank - count : search.low.rank + count;
    search = { ...search, [isReversed ? 'high' : 'low']: { id: edge, rank } };
    // The cached landmark lies between the last two entries read, so its rank differs by one.
    const [previous, last] = page.slice(-2).map(({ id }) => id);
    if (count > rankPageLength / 2 && previous !== undefined && last !== undefined)
      known?.add({ id: findSeparator(previous, last), rank: isReversed ? rank + 1 : rank - 1 });
  }
  return search;
}

/** Counts the entries in the first page of a range, or with `reverse` in the last. */
export async function countPage(index: ScorePages, range: PageRange): Promise<CountedPage> {
  return summarizePage(index, await readPage(index, range), range);
}

/**
 * Chooses the pages to read next. A search for a rank counts from the nearer landmark. A search for
 * an id cannot tell which landmark is nearer, so it counts from both.
 */
function planPages({ target, low, high }: RankSearch): readonly PageRange[] {
  if (target.kind === 'id')
    return [
      { from: low.id, to: target.id, lengthMax: rankPageLength },
      { from: target.id, to: high.id, lengthMax: rankPageLength, reverse: true },
    ];
  const [below, above] = [target.rank - low.rank, high.rank - target.rank];
  const lengthMax = Math.min(below, above, rankPageLength);
  return [{ from: low.id, to: high.id, lengthMax, reverse: above < below }];
}

function narrowSearch(search: RankSearch, landmark: Landmark): RankSearch {
  const { target, low, high } = search;
  if (landmark.id.compare(low.id) <= 0 || landmark.id.compare(high.id) >= 0) return search;
  return compareWithTarget(landmark, target) <= 0
    ? { target, low: landmark, high }
    : { target, low, high: landmark };
}

function compareWithTarget({ id, rank }: Landmark, target: RankTarget): number {
  return target.kind === 'id' ? id.compare(target.id) : rank - target.rank;
}

async function readPage(index: ScorePages, range: PageRange): Promise<ScorePage> {
  await index.prepareScorePage(range);
  return index.readScorePage(range);
}

function summarizePage(index: ScorePages, page: ScorePage, range: PageRange): CountedPage {
  const { from, to, lengthMax, reverse = false } = range;
  const [count, last] = [page.length, page.at(-1)?.id];
  if (last === undefined || isLastElementPage(index, page, lengthMax))
    return { count, edge: reverse ? from : to, isLast: true };
  return { count, edge: reverse ? last : successorId(last), isLast: false };
}

/**
 * Returns a short id for a landmark between two adjacent entries: the shortest prefix of the higher
 * id that sorts above the lower id and includes the whole score.
 */
function findSeparator(one: Buffer, other: Buffer): Buffer {
  let common = 0;
  while (common < one.length && one[common] === other[common]) common++;
  return (one.compare(other) > 0 ? one : other).subarray(0, Math.max(scoreBytes, common + 1));
}
