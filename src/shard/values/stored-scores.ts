/**
 * Reads a sorted set by score whose members have records of their own: its index, and what the work has changed.
 *
 * The engine steps over each deleted entry until it is compacted away, and a queue leaves all of them at one end. So the
 * head of the set keeps its first and last id, its *edges*, and no read goes beyond them.
 */
import { prefixUpperBound } from '../../../storage/index.js';
import {
  beforeAll,
  behindAll,
  compareScored,
  idOfCut,
  scoredOfId,
  type Cut,
  type Scored,
  type ScoreRange,
  type Selection,
} from './score-order.js';
import type { ScoreEdges } from './collection-value.js';
import type { ElementId, StoredElements } from './stored-elements.js';

/** The members that the work has set or removed. */
export interface ChangedScores {
  readonly has: (member: Buffer) => boolean;
  /** Those in a range that are there, in their order. */
  readonly select: (range: Selection) => readonly Scored[];
}

interface Walk {
  readonly from: Cut;
  readonly to: Cut;
  readonly isReversed: boolean;
  /** So many members will probably do. */
  readonly length: number;
}

const pageLengthMin = 8;
const pageLengthMax = 512;
/** What a member takes beside its bytes until the reply is sent. */
const memberBytes = 64;
/** A longer edge is cut off. It then stands for all ids with that prefix. */
const edgeBytesMax = 128;

export class StoredScores {
  private readonly elements: StoredElements;
  private readonly changed: ChangedScores;
  /**
   * All members before this range, and all behind it, have changed. So work that takes members from one end, one after
   * the other, does not read those again that it has taken.
   */
  private readonly rest: { from: ElementId; to: ElementId };
  private readonly edges: ScoreEdges | undefined;

  constructor(elements: StoredElements, changed: ChangedScores, edges: ScoreEdges | undefined) {
    this.elements = elements;
    this.changed = changed;
    this.edges = edges;
    this.rest = edges
      ? { from: edges.first, to: Buffer.from(prefixUpperBound(edges.last)) }
      : { from: idOfCut(beforeAll), to: idOfCut(behindAll) };
  }

  /** Returns the first or last id in the index that the work has not changed, cut off as an edge; undefined: none. */
  findEdge(side: keyof ScoreEdges): ElementId | undefined {
    const edge = this.edges?.[side];
    const isWhole = edge !== undefined && edge.length < edgeBytesMax;
    if (isWhole && !this.changed.has(scoredOfId(edge).member)) return edge;
    const walk = { from: beforeAll, to: behindAll, isReversed: side === 'last', length: 1 };
    for (const [next] of this.unchanged(walk)) if (next !== undefined) return encodeEdge(next);
    return undefined;
  }

  async select(selection: Selection): Promise<readonly Scored[]> {
    const { from = beforeAll, to = behindAll, isReversed = false } = selection;
    const { offset = 0, count = Infinity } = selection;
    const end = offset + count;
    const found: Scored[] = [];
    let passed = 0;
    for await (const page of this.pages({ from, to, isReversed, length: end })) {
      const wanted = page.slice(Math.max(0, offset - passed), Math.max(0, end - passed));
      for (const each of wanted) found.push(each);
      this.elements.keep(wanted.reduce((sum, { member }) => sum + member.length + memberBytes, 0));
      passed += page.length;
      if (passed >= end) break;
    }
    return found;
  }

  async count({ from = beforeAll, to = behindAll }: ScoreRange): Promise<number> {
    let count = this.changed.select({ from, to }).length;
    for (const page of this.unchanged({ from, to, isReversed: false, length: Infinity })) {
      count += page.length;
      await this.elements.turn();
    }
    return count;
  }

  /** The members of the index and those that the work has set, in one order. */
  private async *pages(walk: Walk): AsyncGenerator<readonly Scored[]> {
    const { from, to, isReversed } = walk;
    const [near, far] = isReversed ? (['to', 'from'] as const) : (['from', 'to'] as const);
    const rest = { from, to };
    for (const page of this.unchanged(walk)) {
      await this.elements.turn();
      const last = page.at(-1);
      if (last === undefined) continue;
      const cut = { ...last, isBehind: !isReversed };
      const all = [...page, ...this.changed.select({ ...rest, [far]: cut, isReversed })];
      yield all.sort(isReversed ? (left, right) => compareScored(right, left) : compareScored);
      rest[near] = cut;
    }
    yield this.changed.select({ ...rest, isReversed });
  }

  /** The members of the index that the work has not changed. */
  private *unchanged(walk: Walk): Generator<readonly Scored[]> {
    const { isReversed } = walk;
    const near = isReversed ? 'to' : 'from';
    const range = {
      from: largest(this.rest.from, idOfCut(walk.from)),
      to: smallest(this.rest.to, idOfCut(walk.to)),
    };
    let isAtEdge = range[near] === this.rest[near];
    for (let length = Math.max(walk.length, pageLengthMin); ; length *= 2) {
      const lengthMax = Math.min(length, pageLengthMax);
      const entries = this.elements.scores({ ...range, reverse: isReversed, lengthMax });
      const page = entries.map(({ id }) => scoredOfId(id));
      const last = page.at(-1);
      if (last === undefined) return;
      range[near] = idOfCut({ ...last, isBehind: !isReversed });
      const left = page.filter(({ member }) => !this.changed.has(member));
      const [next] = left;
      if (isAtEdge)
        this.rest[near] = next ? idOfCut({ ...next, isBehind: isReversed }) : range[near];
      isAtEdge &&= next === undefined;
      yield left;
    }
  }
}

export function encodeEdge(scored: Scored): ElementId {
  return idOfCut({ ...scored, isBehind: false }).subarray(0, edgeBytesMax);
}

/** The first one if they are equal. */
function largest(one: ElementId, other: ElementId): ElementId {
  return Buffer.compare(one, other) >= 0 ? one : other;
}

function smallest(one: ElementId, other: ElementId): ElementId {
  return Buffer.compare(one, other) <= 0 ? one : other;
}
