/** The order of a sorted set: members sort by score, and by their bytes if the scores are equal. */
import { decodeSortableScore, encodeSortableScore, scoreBytes } from './element-codec.js';
import type { ElementId } from './stored-elements.js';

export interface ScoredMember {
  readonly member: Buffer;
  readonly score: number;
}

/**
 * A position immediately before or after one member. Without `member`, it lies before or after all
 * members with that score.
 */
export interface RangeBound {
  readonly score: number;
  readonly member?: Buffer;
  readonly isAfter: boolean;
}

/** The members between two bounds. An omitted bound leaves that side open. */
export interface ScoreRange {
  readonly from?: RangeBound | undefined;
  readonly to?: RangeBound | undefined;
}

/** A range of a sorted set with its direction, offset and limit, as in ZRANGE. */
export interface Selection extends ScoreRange {
  /** Whether to select in descending order. */
  readonly isReversed?: boolean;
  /** The number of members to skip. */
  readonly offset?: number;
  readonly count?: number;
}

export const lowestBound: RangeBound = { score: -Infinity, isAfter: false };
export const highestBound: RangeBound = { score: Infinity, isAfter: true };

export function compareScoredMembers(left: ScoredMember, right: ScoredMember): number {
  if (left.score !== right.score) return left.score < right.score ? -1 : 1;
  return Buffer.compare(left.member, right.member);
}

export function isBefore(each: ScoredMember, { score, member, isAfter }: RangeBound): boolean {
  if (each.score !== score) return each.score < score;
  const order = member === undefined ? 0 : Buffer.compare(each.member, member);
  return order === 0 ? isAfter : order < 0;
}

/** Encodes a bound as a score index id: exactly the members after the bound have ids >= it. */
export function encodeBound({ score, member, isAfter }: RangeBound): ElementId {
  const id = encodeSortableScore(score);
  if (member !== undefined) return Buffer.concat([id, member, Buffer.alloc(isAfter ? 1 : 0)]);
  if (isAfter) id.writeBigUInt64BE(id.readBigUInt64BE() + 1n);
  return id;
}

export function decodeScoreId(id: ElementId): ScoredMember {
  return { member: id.subarray(scoreBytes), score: decodeSortableScore(id) };
}
