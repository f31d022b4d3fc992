/**
 * Reads a sorted set by score whose members have records of their own: its index, and what the work has changed.
 *
 * The engine steps over each deleted entry until it is compacted away, and a queue leaves all of them at one end. So the
 * head of the set keeps its first and last id, its *edges*, and no read goes beyond them.
 */
import { prefixUpperBound } from '../../../storage/index.js';
import {
  beforeAll,
  afterAll,
  compareScored,
  encodeBound,
  decodeScoreId,
  type RangeBound,
  type ScoredMember,
  type ScoreRange,
  type Selection,
} from './score-order.js';
import type { ScoreBounds } from './collection-value.js';
import type { ElementId, StoredElements } from './stored-elements.js';

/** The members that the work has set or removed. */
export interface ChangedScores {
  readonly has: (member: Buffer) => boolean;
  /** Those in a range that are there, in their order. */
  readonly select: (range: Selection) => readonly ScoredMember[];
}

interface IndexScan {
  readonly from: RangeBound;
  readonly to: RangeBound;
  readonly isReversed: boolean;
  /** So many members will probably do. */
  readonly length: number;
}

const pageLengthMin = 8;
const pageLengthMax = 512;
/** What a member takes beside its bytes until the reply is sent. */
const memberBytes = 64;
/** A longer edge is cut off. It then stands for all ids with that prefix. */
const boundBytesMax = 128;

export class StoredScores {
  private readonly elements: StoredElements;
  private readonly changed: ChangedScores;
  /**
   * All members before this range, and all behind it, have changed. So work that takes members from one end, one after
   * the other, does not read those again that it has taken.
   */
  private readonly unchangedRange: { from: ElementId; to: ElementId };
  private readonly scoreBounds: ScoreBounds | undefined;

  constructor(
    elements: StoredElements,
    changed: ChangedScores,
    scoreBounds: ScoreBounds | undefined,
  ) {
    this.elements = elements;
    this.changed = changed;
    this.scoreBounds = scoreBounds;
    this.unchangedRange = scoreBounds
      ? { from: scoreBounds.first, to: Buffer.from(prefixUpperBound(scoreBounds.last)) }
      : { from: encodeBound(beforeAll), to: encodeBound(afterAll) };
  }

  /** Returns the first or last id in the index that the work has not changed, cut off as an edge; undefined: none. */
  findBound(side: keyof ScoreBounds): ElementId | undefined {
    const bound = this.scoreBounds?.[side];
    const isUntruncated = bound !== undefined && bound.length < boundBytesMax;
    if (isUntruncated && !this.changed.has(decodeScoreId(bound).member)) return bound;
    const scan = { from: beforeAll, to: afterAll, isReversed: side === 'last', length: 1 };
    for (const [next] of this.iterateUnchanged(scan))
      if (next !== undefined) return encodeScoreBound(next);
    return undefined;
  }

  async select(selection: Selection): Promise<readonly ScoredMember[]> {
    const { from = beforeAll, to = afterAll, isReversed = false } = selection;
    const { offset = 0, count = Infinity } = selection;
    const end = offset + count;
    const found: ScoredMember[] = [];
    let passed = 0;
    for await (const page of this.iterateMerged({ from, to, isReversed, length: end })) {
      const wanted = page.slice(Math.max(0, offset - passed), Math.max(0, end - passed));
      for (const each of wanted) found.push(each);
      this.elements.chargeRetained(
        wanted.reduce((sum, { member }) => sum + member.length + memberBytes, 0),
      );
      passed += page.length;
      if (passed >= end) break;
    }
    return found;
  }

  async count({ from = beforeAll, to = afterAll }: ScoreRange): Promise<number> {
    let count = this.changed.select({ from, to }).length;
    for (const page of this.iterateUnchanged({ from, to, isReversed: false, length: Infinity })) {
      count += page.length;
      await this.elements.yieldIfDue();
    }
    return count;
  }

  /** The members of the index and those that the work has set, in one order. */
  private async *iterateMerged(scan: IndexScan): AsyncGenerator<readonly ScoredMember[]> {
    const { from, to, isReversed } = scan;
    const [near, far] = isReversed ? (['to', 'from'] as const) : (['from', 'to'] as const);
    const unchangedRange = { from, to };
    for (const page of this.iterateUnchanged(scan)) {
      await this.elements.yieldIfDue();
      const last = page.at(-1);
      if (last === undefined) continue;
      const cut = { ...last, isAfter: !isReversed };
      const all = [...page, ...this.changed.select({ ...unchangedRange, [far]: cut, isReversed })];
      yield all.sort(isReversed ? (left, right) => compareScored(right, left) : compareScored);
      unchangedRange[near] = cut;
    }
    yield this.changed.select({ ...unchangedRange, isReversed });
  }

  /** The members of the index that the work has not changed. */
  private *iterateUnchanged(scan: IndexScan): Generator<readonly ScoredMember[]> {
    const { isReversed } = scan;
    const near = isReversed ? 'to' : 'from';
    const range = {
      from: maxId(this.unchangedRange.from, encodeBound(scan.from)),
      to: minId(this.unchangedRange.to, encodeBound(scan.to)),
    };
    let isAtEdge = range[near] === this.unchangedRange[near];
    for (let length = Math.max(scan.length, pageLengthMin); ; length *= 2) {
      const lengthMax = Math.min(length, pageLengthMax);
      const entries = this.elements.readScorePage({ ...range, reverse: isReversed, lengthMax });
      const page = entries.map(({ id }) => decodeScoreId(id));
      const last = page.at(-1);
      if (last === undefined) return;
      range[near] = encodeBound({ ...last, isAfter: !isReversed });
      const left = page.filter(({ member }) => !this.changed.has(member));
      const [next] = left;
      if (isAtEdge)
        this.unchangedRange[near] = next
          ? encodeBound({ ...next, isAfter: isReversed })
          : range[near];
      isAtEdge &&= next === undefined;
      yield left;
    }
  }
}

export function encodeScoreBound(scored: ScoredMember): ElementId {
  return encodeBound({ ...scored, isAfter: false }).subarray(0, boundBytesMax);
}

/** The first one if they are equal. */
function maxId(one: ElementId, other: ElementId): ElementId {
  return Buffer.compare(one, other) >= 0 ? one : other;
}

function minId(one: ElementId, other: ElementId): ElementId {
  return Buffer.compare(one, other) <= 0 ? one : other;
}
