/** A sorted set: members by score, those of one score by their bytes. */
import type { Awaitable } from './awaitable.js';
import { NamedElements, type NamedElement } from './named-elements.js';
import { packedBytes, PackedReader, PackedWriter } from './packed.js';
import {
  beforeAll,
  behindAll,
  idOfCut,
  isBefore,
  type Cut,
  type Scored,
  type ScoreRange,
  type Selection,
} from './score-order.js';
import { encodeEdge, StoredScores } from './stored-scores.js';
import {
  changedElementsMax,
  tooMuch,
  type CollectionValue,
  type ScoreEdges,
  type StoredHead,
} from './collection-value.js';

const scoreBytes = 8;

export class SortedSetValue extends NamedElements implements CollectionValue {
  readonly type = 'zset';
  /** The members in memory. */
  private readonly sorted: Scored[] = [];
  /** Undefined: all are in memory. */
  private readonly index: StoredScores | undefined;

  constructor(head?: StoredHead) {
    super(head);
    this.index =
      head &&
      new StoredScores(
        head.elements,
        {
          has: (member) => this.hasChanged(member),
          select: (selection) => this.selectInMemory(selection),
        },
        head.edges,
      );
  }

  static decode(bytes: Uint8Array): SortedSetValue {
    const set = new SortedSetValue();
    for (const reader = new PackedReader(bytes); !reader.isDone;) {
      const score = reader.score();
      set.put(elementOf({ member: reader.element(), score }));
    }
    set.changes = 0;
    return set;
  }

  static open(head: StoredHead): SortedSetValue {
    return new SortedSetValue(head);
  }

  encode(): Buffer {
    const writer = new PackedWriter();
    for (const { score, member } of this.sorted) {
      writer.score(score);
      writer.element(member);
    }
    return writer.take();
  }

  /** Returns the edges for the head, with all changes of the work; undefined for an empty set. */
  findEdges(): ScoreEdges | undefined {
    const changed = [this.sorted[0], this.sorted.at(-1)].map((each) => each && encodeEdge(each));
    const ids = [this.index?.findEdge('first'), this.index?.findEdge('last'), ...changed]
      .filter((id) => id !== undefined)
      .sort((left, right) => Buffer.compare(left, right));
    const [first, last] = [ids[0], ids.at(-1)];
    return first && last && { first, last };
  }

  async score(member: Buffer): Promise<number | undefined> {
    await this.turn();
    return this.scoreOf(member);
  }

  /** Adds the member, or gives it another score. */
  async set(member: Buffer, score: number): Promise<void> {
    await this.turn();
    const old = this.find(member);
    // -0 is 0.
    const scored = { member, score: score + 0 };
    if (old === undefined || scoredOf(old).score !== scored.score)
      this.replace(old, elementOf(scored));
  }

  /** Number of members before this one; undefined: there is no such member. */
  rank(member: Buffer): Awaitable<number | undefined> {
    const score = this.scoreOf(member);
    return score === undefined ? undefined : this.count({ to: before({ member, score }) });
  }

  /** Number of members in a range. */
  count({ from = beforeAll, to = behindAll }: ScoreRange): Awaitable<number> {
    if (isSame(from, beforeAll) && isSame(to, behindAll)) return this.size;
    if (this.index === undefined) return this.selectInMemory({ from, to }).length;
    return this.index.count({ from, to });
  }

  /** Members in their order. */
  async select(selection: Selection): Promise<readonly Scored[]> {
    if (this.index === undefined) return this.selectInMemory(selection);
    const { from, to, isReversed = false, offset = 0 } = selection;
    const left = Math.max(0, this.size - offset);
    const count = Math.min(left, selection.count ?? left);
    const behind = left - count;
    if (from !== undefined || to !== undefined || offset <= behind)
      return this.index.select({ ...selection, count });
    // From the end that is nearer.
    const found = await this.index.select({ isReversed: !isReversed, offset: behind, count });
    return found.toReversed();
  }

  /** Removes the selected members, and returns them. Rejects with KvError when too many records change. */
  async take(selection: Selection): Promise<readonly Scored[]> {
    const most = this.stored === undefined ? Infinity : changedElementsMax;
    const count = Math.min(selection.count ?? Infinity, most + 1);
    const taken = await this.select({ ...selection, count });
    if (taken.length > most) throw tooMuch('elements', taken.length, most);
    for (const scored of taken) this.remove(elementOf(scored));
    return taken;
  }

  /** A member by chance, which is a number from 0 to below 1; undefined: there is none. */
  async any(chance: number): Promise<Scored | undefined> {
    const element = await this.one(chance);
    return element && scoredOf(element);
  }

  protected override bytesOf({ name }: NamedElement): number {
    return scoreBytes + packedBytes(name);
  }

  protected override replace(old: NamedElement | undefined, element: NamedElement): void {
    if (old !== undefined) this.takeOut(old);
    const scored = scoredOf(element);
    this.sorted.splice(this.placeOf(before(scored)), 0, scored);
    super.replace(old, element);
  }

  protected override remove(old: NamedElement): void {
    this.takeOut(old);
    super.remove(old);
  }

  private takeOut(element: NamedElement): void {
    if (this.hasChanged(element.name))
      this.sorted.splice(this.placeOf(before(scoredOf(element))), 1);
  }

  private scoreOf(member: Buffer): number | undefined {
    return this.find(member)?.content.readDoubleBE();
  }

  private selectInMemory({
    from = beforeAll,
    to = behindAll,
    isReversed = false,
    offset = 0,
    count = Infinity,
  }: Selection): readonly Scored[] {
    const found = this.sorted.slice(this.placeOf(from), this.placeOf(to));
    return (isReversed ? found.reverse() : found).slice(offset, offset + count);
  }

  private placeOf(cut: Cut): number {
    let [low, high] = [0, this.sorted.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      const each = this.sorted[middle];
      if (each !== undefined && isBefore(each, cut)) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

const isSame = (one: Cut, other: Cut): boolean => idOfCut(one).equals(idOfCut(other));
const before = (scored: Scored): Cut => ({ ...scored, isBehind: false });

function elementOf({ member, score }: Scored): NamedElement {
  const content = Buffer.allocUnsafe(scoreBytes);
  content.writeDoubleBE(score);
  return { name: member, content };
}

export function scoredOf({ name, content }: NamedElement): Scored {
  return { member: name, score: content.readDoubleBE() };
}
