/** The Redis sorted set type: members ordered by score, and by their bytes for equal scores. */
import { jobBudget, requireWithinBudget } from '../../config/job-budget.js';
import type { Awaitable } from '../../runtime/awaitable.js';
import type { CollectionValue, ScoreBounds, CollectionMetadata } from './collection-value.js';
import { NamedElements, type NamedElement } from './named-elements.js';
import { packedBytes, PackedReader, PackedWriter } from './packed.js';
import {
  lowestBound,
  highestBound,
  encodeBound,
  isBefore,
  type RangeBound,
  type ScoredMember,
  type ScoreRange,
  type Selection,
} from './score-order.js';
import { SortedList } from './sorted-list.js';
import { encodeScoreBound, StoredScores } from './stored-scores.js';
import { bytesPerUnit, cheapStepUnits } from './work-meter.js';
import { scoreBytes } from './element-codec.js';
import { pageLength, splitIntoPages } from './pages.js';

/** The estimated memory of a selected member, in addition to its bytes. */
export const memberOverheadBytes = 64;

export class SortedSetValue extends NamedElements implements CollectionValue {
  readonly type = 'zset';
  /** The in-memory members, in sorted order. */
  private readonly sortedMembers = new SortedList<ScoredMember>();
  /**
   * The *shadowed* entries of the stored score index, in sorted order. They no longer count,
   * because the job has set or removed their members.
   */
  private readonly shadowedMembers = new SortedList<ScoredMember>();
  /** Shadowed entries wait here until a rank is needed, so that other writes need not sort them. */
  private readonly unsortedShadowed: NamedElement[] = [];
  /** The stored score index, or undefined if all members are in memory. */
  private scoreIndex: StoredScores | undefined;

  constructor(metadata?: CollectionMetadata) {
    super(metadata);
    this.scoreIndex =
      metadata &&
      new StoredScores(metadata, {
        has: (member) => this.hasChanged(member),
        countAllShadowed: () => this.shadowedMembers.length + this.unsortedShadowed.length,
        count: (range) => countInRange(this.sortedMembers, range),
        countShadowed: (range) => this.countShadowed(range),
        select: (selection) => this.selectInMemory(selection),
      });
  }

  static decode(bytes: Uint8Array): SortedSetValue {
    const set = new SortedSetValue();
    const elements: NamedElement[] = [];
    for (const reader = new PackedReader(bytes); !reader.isDone;) {
      const score = reader.readScore();
      const scored = { member: reader.readElement(), score };
      // `encode` has written the members in sorted order.
      set.sortedMembers.insert(elements.length, scored);
      elements.push(toElement(scored));
    }
    set.loadPacked(elements, bytes.length);
    return set;
  }

  static open(metadata: CollectionMetadata): SortedSetValue {
    return new SortedSetValue(metadata);
  }

  encode(): Buffer {
    const writer = new PackedWriter();
    for (const { score, member } of this.sortedMembers.slice()) {
      writer.writeScore(score);
      writer.writeElement(member);
    }
    return writer.finish();
  }

  /** Returns the score bounds including the job's changes, or undefined if the set is empty. */
  findScoreBounds(): ScoreBounds | undefined {
    const changed = [this.sortedMembers.first, this.sortedMembers.last].map(
      (each) => each && encodeScoreBound(each),
    );
    const ids = [
      this.scoreIndex?.findBound('first'),
      this.scoreIndex?.findBound('last'),
      ...changed,
    ]
      .filter((id) => id !== undefined)
      .sort((left, right) => Buffer.compare(left, right));
    const [first, last] = [ids[0], ids.at(-1)];
    return first && last && { first, last };
  }

  /** Preloads what `findScoreBounds` needs from another node. The set must not change afterwards. */
  async loadScoreBounds(): Promise<void> {
    await this.scoreIndex?.loadBounds();
  }

  async score(member: Buffer): Promise<number | undefined> {
    await this.prepareFind(member);
    return this.findScore(member);
  }

  /** Adds the member or updates its score. */
  async set(member: Buffer, score: number): Promise<void> {
    await this.prepareFind(member);
    const old = this.find(member);
    // Adding 0 normalizes -0 to 0.
    const scored = { member, score: score + 0 };
    if (old === undefined || toScoredMember(old).score !== scored.score)
      this.replace(old, toElement(scored));
  }

  /** Returns the member's zero-based rank, or undefined if it is not in the set. */
  async rank(member: Buffer): Promise<number | undefined> {
    const score = await this.score(member);
    return score === undefined ? undefined : this.count({ to: boundBefore({ member, score }) });
  }

  /** Counts the members in a range. */
  count({ from = lowestBound, to = highestBound }: ScoreRange): Awaitable<number> {
    if (isSameBound(from, lowestBound) && isSameBound(to, highestBound)) return this.size;
    if (this.scoreIndex === undefined) return countInRange(this.sortedMembers, { from, to });
    return this.scoreIndex.count({ from, to });
  }

  /** Returns the selected members in the requested order. */
  async select(selection: Selection): Promise<readonly ScoredMember[]> {
    if (this.work.charge(cheapStepUnits)) await this.work.pause();
    if (this.scoreIndex === undefined) return this.selectInMemory(selection);
    this.stored?.requireRoom(this.countSelectedMin(selection) * memberOverheadBytes);
    const found: ScoredMember[] = [];
    for await (const page of this.iterate(selection)) {
      found.push(...page);
      this.stored?.chargeRetained(
        page.reduce((sum, { member }) => sum + member.length + memberOverheadBytes, 0),
      );
    }
    return found;
  }

  /** Works like `select`, but yields pages, which do not count against the job's read limit. */
  async *iterate(selection: Selection): AsyncGenerator<readonly ScoredMember[]> {
    const { scoreIndex, work } = this;
    if (scoreIndex === undefined) return yield* splitIntoPages(await this.select(selection));
    const { from, to, isReversed = false, offset = 0 } = selection;
    const left = Math.max(0, this.size - offset);
    const count = Math.min(left, selection.count ?? left);
    if (from !== undefined || to !== undefined || left > Math.min(offset, pageLength))
      return yield* scoreIndex.iterate({ ...selection, count }, work);
    // The selection lies in the last page, so scan from the opposite end and reverse the result.
    const opposite = { isReversed: !isReversed, offset: left - count, count };
    const found: ScoredMember[] = [];
    for await (const page of scoreIndex.iterate(opposite, work)) {
      found.push(...page);
      this.stored?.requireRoom(found.reduce((sum, { member }) => sum + member.length, 0));
    }
    yield found.reverse();
  }

  /**
   * Returns a lower bound on the size of a selection without reading it. The bound is exact for a
   * range of indexes, and 0 for a range of scores or names.
   */
  countSelectedMin({ from, to, offset = 0, count = Infinity }: Selection): number {
    if (from !== undefined || to !== undefined) return 0;
    return Math.min(count, Math.max(0, this.size - offset));
  }

  /**
   * Works like `select`, but rejects with KvError as soon as the selection has more members than one
   * job may change.
   */
  async selectWithinBudget(selection: Selection): Promise<readonly ScoredMember[]> {
    requireWithinBudget('records', this.countSelectedMin(selection));
    const found = await this.select({
      ...selection,
      count: Math.min(selection.count ?? Infinity, jobBudget.records + 1),
    });
    requireWithinBudget('records', found.length);
    return found;
  }

  /** Removes and returns the selected members. Rejects with KvError if too many records change. */
  async removeRange(selection: Selection): Promise<readonly ScoredMember[]> {
    const removed = await this.selectWithinBudget(selection);
    for (const scored of removed) {
      if (this.work.charge(1 + scored.member.length / bytesPerUnit)) await this.work.pause();
      this.remove(toElement(scored));
    }
    return removed;
  }

  /** Picks a member using `random` in [0, 1). Returns undefined if the set is empty. */
  async pickRandom(random: number): Promise<ScoredMember | undefined> {
    const element = await this.pickElement(random);
    return element && toScoredMember(element);
  }

  override async rewrite(): Promise<void> {
    await super.rewrite();
    this.scoreIndex = undefined;
  }

  protected override measureElement({ name }: NamedElement): number {
    return scoreBytes + packedBytes(name);
  }

  protected override replace(old: NamedElement | undefined, element: NamedElement): void {
    if (old !== undefined) this.removeFromSorted(old);
    const scored = toScoredMember(element);
    this.sortedMembers.insert(this.findIndex(boundBefore(scored)), scored);
    super.replace(old, element);
  }

  protected override remove(old: NamedElement): void {
    this.removeFromSorted(old);
    super.remove(old);
  }

  private removeFromSorted(element: NamedElement): void {
    if (this.hasChanged(element.name))
      this.sortedMembers.remove(this.findIndex(boundBefore(toScoredMember(element))));
    else {
      this.scoreIndex?.requireWithinBounds(toScoredMember(element));
      this.unsortedShadowed.push(element);
    }
  }

  private async countShadowed(range: ScoreRange): Promise<number> {
    const { shadowedMembers, unsortedShadowed, work } = this;
    for (let next = unsortedShadowed.pop(); next !== undefined; next = unsortedShadowed.pop()) {
      const scored = toScoredMember(next);
      shadowedMembers.insert(countBefore(shadowedMembers, boundBefore(scored)), scored);
      if (work.charge()) await work.pause();
    }
    return countInRange(shadowedMembers, range);
  }

  private findScore(member: Buffer): number | undefined {
    return this.find(member)?.content.readDoubleBE();
  }

  private selectInMemory({
    from = lowestBound,
    to = highestBound,
    isReversed = false,
    offset = 0,
    count = Infinity,
  }: Selection): readonly ScoredMember[] {
    const [start, end] = [this.findIndex(from), this.findIndex(to)];
    const length = Math.min(count, end - start - offset);
    if (length <= 0) return [];
    this.work.charge(length * cheapStepUnits);
    return isReversed
      ? this.sortedMembers.slice(end - offset - length, end - offset).reverse()
      : this.sortedMembers.slice(start + offset, start + offset + length);
  }

  private findIndex(bound: RangeBound): number {
    return countBefore(this.sortedMembers, bound);
  }
}

function countBefore(members: SortedList<ScoredMember>, bound: RangeBound): number {
  return members.findIndex((each) => isBefore(each, bound));
}

function countInRange(
  members: SortedList<ScoredMember>,
  { from = lowestBound, to = highestBound }: ScoreRange,
): number {
  return Math.max(0, countBefore(members, to) - countBefore(members, from));
}

const isSameBound = (one: RangeBound, other: RangeBound): boolean =>
  encodeBound(one).equals(encodeBound(other));
const boundBefore = ({ score, member }: ScoredMember): RangeBound => ({
  score,
  member,
  isAfter: false,
});

function toElement({ member, score }: ScoredMember): NamedElement {
  const content = Buffer.allocUnsafe(scoreBytes);
  content.writeDoubleBE(score);
  return { name: member, content };
}

export function toScoredMember({ name, content }: NamedElement): ScoredMember {
  return { member: name, score: content.readDoubleBE() };
}
