/**
 * The Redis list type, stored as a deque. Element records have consecutive sequence numbers, so a
 * push or pop at either end changes no other record. For example, LPUSH on a list numbered 10 to 12
 * writes only record 9. An insertion in the middle renumbers all elements up to the nearer end.
 */
import { jobBudget, requireWithinBudget } from '../../config/job-budget.js';
import type { CollectionValue, ElementChange, CollectionMetadata } from './collection-value.js';
import { damageError } from './damage.js';
import { packedBytes, PackedReader, PackedWriter } from './packed.js';
import { entryOverheadBytes, type ElementId, type StoredElements } from './stored-elements.js';
import { nonYieldingMeter, cheapStepUnits, tightLoopUnits } from './work-meter.js';
import { pageLength, splitIntoPages } from './pages.js';

/**
 * The first sequence number of a new list. It lies in the middle of the safe integers, so the list
 * can grow at both ends. It has no zero bytes, because those would lengthen the encoded keys.
 */
const initialSequence = 0x10_80_80_80_80_80_80;
const idBytes = 7;
/** The number of elements to `skim` at a time. They are in memory together, and may be large. */
export const skimLength = 100;

/** A half-open range of sequence numbers, [from, to). */
interface SequenceRange {
  readonly from: number;
  readonly to: number;
}

type PageMethod = 'page' | 'skimPage';

const emptyRange: SequenceRange = { from: initialSequence, to: initialSequence };

export class ListValue implements CollectionValue {
  readonly type = 'list';
  /** A counter that increases with every modification. */
  changes = 0;
  work = nonYieldingMeter;
  byteLength = 0;
  /** The element records in the engine, or undefined if all elements are in memory. */
  stored: StoredElements | undefined;
  /** The sequence numbers that had records when the job began. */
  private storedRange = emptyRange;
  /**
   * The stored elements that keep their sequence numbers. `head` precedes them and `tail` follows.
   */
  private keptRange = emptyRange;
  private head: Buffer[] = [];
  private tail: Buffer[] = [];
  /** The new contents of overwritten elements in `keptRange`, by sequence number. */
  private readonly overwrittenElements = new Map<number, Buffer>();

  static decode(bytes: Uint8Array): ListValue {
    const list = new ListValue();
    for (const reader = new PackedReader(bytes); !reader.isDone;)
      list.tail.push(reader.readElement());
    list.byteLength = bytes.byteLength;
    return list;
  }

  static open({ elements, size, byteLength, first }: CollectionMetadata): ListValue {
    const list = new ListValue();
    list.stored = elements;
    list.byteLength = byteLength;
    list.storedRange = list.keptRange = { from: first, to: first + size };
    return list;
  }

  encode(): Buffer {
    const writer = new PackedWriter();
    for (const part of [this.head, this.tail])
      for (const element of part) writer.writeElement(element);
    return writer.finish();
  }

  *elementChanges(): Generator<ElementChange> {
    const { first, keptRange, storedRange, head, tail } = this;
    requireWithinBudget('records', this.removedLength);
    const end = first + this.size;
    for (let sequence = storedRange.from; sequence < first; sequence++) yield toRemoval(sequence);
    for (let sequence = end; sequence < storedRange.to; sequence++) yield toRemoval(sequence);
    for (const [at, content] of head.entries()) yield { id: encodeElementId(first + at), content };
    for (const [sequence, content] of this.overwrittenElements)
      if (sequence >= keptRange.from && sequence < keptRange.to)
        yield { id: encodeElementId(sequence), content };
    for (const [at, content] of tail.entries())
      yield { id: encodeElementId(keptRange.to + at), content };
  }

  get size(): number {
    return this.head.length + this.keptRange.to - this.keptRange.from + this.tail.length;
  }

  /** The sequence number of the first element. */
  get first(): number {
    return this.keptRange.from - this.head.length;
  }

  /** Returns the elements at indexes [from, to). Both indexes must be non-negative. */
  slice(from: number, to: number): Promise<Buffer[]> {
    return this.read(from, to, 'page');
  }

  /**
   * Works like `slice`, but does not count toward the job's read limit. Use it for a few elements that
   * the caller does not keep.
   */
  skim(from: number, to: number): Promise<Buffer[]> {
    return this.read(from, to, 'skimPage');
  }

  /** Works like `slice`, but yields pages, which do not count toward the job's read limit. */
  async *iterate(from: number, to: number): AsyncGenerator<readonly Buffer[]> {
    yield* splitIntoPages(this.head.slice(from, to));
    for (const rest = { ...this.findKeptRange(from, to) }; rest.from < rest.to;) {
      const page = await this.readPage(rest, 'skimPage');
      rest.from += page.length;
      yield page;
    }
    yield* splitIntoPages(this.sliceTail(from, to));
  }

  /** Returns the part of `tail` that covers the indexes [from, to) of the list. */
  private sliceTail(from: number, to: number): readonly Buffer[] {
    const start = this.size - this.tail.length;
    return this.tail.slice(Math.max(0, from - start), Math.max(0, to - start));
  }

  private async read(from: number, to: number, method: PageMethod): Promise<Buffer[]> {
    if (this.work.charge(Math.max(1, to - from) * cheapStepUnits)) await this.work.pause();
    const stored = await this.readRange(this.findKeptRange(from, to), method);
    return this.head.slice(from, to).concat(stored, this.sliceTail(from, to));
  }

  /**
   * Replaces `count` elements at index `at` with `added`, and returns the removed elements. Throws
   * KvError if too many records would change.
   */
  async splice(
    at: number,
    count: number,
    added: readonly Buffer[] = [],
  ): Promise<readonly Buffer[]> {
    const length = Math.min(count, this.size - at);
    const removed =
      length === added.length
        ? await this.replace(at, added)
        : await this.spliceAtNearerEnd(at, length, added);
    this.byteLength += sumPackedBytes(added) - sumPackedBytes(removed);
    if (removed.length + added.length > 0) this.changes++;
    if (this.work.charge((1 + removed.length + added.length) * cheapStepUnits))
      await this.work.pause();
    if (this.isRewriteCheaper(this.removedLength, this.size))
      await this.rebuildFromRange(0, this.size);
    return removed;
  }

  /** Removes the elements at these ascending indexes. Those between them are read and moved once. */
  async removeIndexes(indexes: readonly number[]): Promise<void> {
    const [first, last] = [indexes[0], indexes.at(-1)];
    if (first === undefined || last === undefined) return;
    await this.loadNearerEnd(first, last + 1 - first, this.size - indexes.length);
    const between = await this.slice(first, last + 1);
    const kept: Buffer[] = [];
    const keepUnlessListed = (element: Buffer, offset: number): void => {
      if (indexes[offset - kept.length] !== first + offset) kept.push(element);
    };
    await this.work.forEach(between, keepUnlessListed, cheapStepUnits);
    await this.splice(first, between.length, kept);
  }

  /** Keeps only the indexes [from, to). Either the removed or the kept ones must fit the job's budget. */
  async trim(from: number, to: number): Promise<void> {
    const { size, head, tail, keptRange } = this;
    const length = to - from;
    const removed = size - length;
    if (removed === 0) return;
    // Rewriting a few remaining elements is cheaper than reading all the removed ones.
    const isRestShort = 10 * length < removed && removed <= this.work.thresholds.listRemovalsMax;
    if (isRestShort || this.isRewriteCheaper(this.removedLength + removed, length))
      return this.rebuildFromRange(from, to);
    requireWithinBudget('records', removed);
    this.byteLength -= (await this.measureRange(0, from)) + (await this.measureRange(to, size));
    const [keptStart, keptLength] = [head.length, getRangeLength(keptRange)];
    const toSequence = (index: number): number =>
      keptRange.from + Math.min(keptLength, Math.max(0, index - keptStart));
    const toTailIndex = (index: number): number => Math.max(0, index - keptStart - keptLength);
    this.work.charge((head.length + tail.length) * tightLoopUnits);
    this.head = head.slice(from, to);
    this.keptRange = { from: toSequence(from), to: toSequence(to) };
    this.tail = tail.slice(toTailIndex(from), toTailIndex(to));
    this.changes++;
  }

  /** Returns whether to store `length` elements as a new list instead of deleting `removed` records. */
  private isRewriteCheaper(removed: number, length: number): boolean {
    const { listRemovalsMax } = this.work.thresholds;
    if (removed <= listRemovalsMax || length > Math.min(removed, jobBudget.records)) return false;
    // Removals write no data, so large elements stay in place if the budget allows that.
    const bytes = (length * this.byteLength) / Math.max(1, this.size);
    return bytes <= jobBudget.bytes / 2 || removed > jobBudget.records;
  }

  /** Returns the packed size of the indexes [from, to). */
  private async measureRange(from: number, to: number): Promise<number> {
    let bytes = 0;
    for (let at = from; at < to; at += skimLength)
      bytes += sumPackedBytes(await this.skim(at, Math.min(to, at + skimLength)));
    return bytes;
  }

  private async replace(at: number, added: readonly Buffer[]): Promise<readonly Buffer[]> {
    const { first, keptRange, head, tail } = this;
    const old = await this.slice(at, at + added.length);
    for (const [n, element] of added.entries()) {
      const sequence = first + at + n;
      if (sequence < keptRange.from) head[at + n] = element;
      else if (sequence < keptRange.to) this.overwrittenElements.set(sequence, element);
      else tail[sequence - keptRange.to] = element;
    }
    return old;
  }

  private async spliceAtNearerEnd(
    at: number,
    length: number,
    added: readonly Buffer[],
  ): Promise<readonly Buffer[]> {
    const { size, head, tail } = this;
    const isInHead = await this.loadNearerEnd(at, length, size - length);
    const [part, index] = isInHead ? [head, at] : [tail, tail.length - (size - at)];
    this.work.charge((part.length - index) * tightLoopUnits);
    const removed = part.splice(index, length);
    insertAll(part, index, added);
    return removed;
  }

  /**
   * Loads `length` elements at index `at` into memory, and all elements between them and the nearer end
   * of the list. Returns true if that end is the head. Throws KvError if the job budget allows neither
   * moving these elements nor rewriting the `remaining` ones.
   */
  private async loadNearerEnd(at: number, length: number, remaining: number): Promise<boolean> {
    const { size } = this;
    const isInHead = at < size - at - length;
    const [from, to] = isInHead ? [0, at + length] : [at, size];
    const changed = getRangeLength(this.findKeptRange(from, to));
    requireWithinBudget('records', Math.min(changed, remaining));
    if (isInHead) await this.extendHead(to);
    else await this.extendTail(size - from);
    return isInHead;
  }

  /** Loads elements into memory until `head` has the given length. */
  private async extendHead(length: number): Promise<void> {
    const { head, tail, keptRange } = this;
    const missing = await this.slice(head.length, length);
    const stored = Math.min(missing.length, getRangeLength(keptRange));
    this.keptRange = { from: keptRange.from + stored, to: keptRange.to };
    if (missing.length > stored) this.work.charge(tail.length * tightLoopUnits);
    tail.splice(0, missing.length - stored);
    insertAll(head, head.length, missing);
  }

  private async extendTail(length: number): Promise<void> {
    const { head, tail, keptRange, size } = this;
    const missing = await this.slice(size - length, size - tail.length);
    const stored = Math.min(missing.length, getRangeLength(keptRange));
    this.keptRange = { from: keptRange.from, to: keptRange.to - stored };
    head.length -= missing.length - stored;
    if (missing.length > 0) this.work.charge(tail.length * tightLoopUnits);
    insertAll(tail, 0, missing);
  }

  /**
   * Replaces the list with an in-memory copy of the indexes [from, to). The old element records are
   * garbage-collected later.
   */
  private async rebuildFromRange(from: number, to: number): Promise<void> {
    this.tail = Array.from(await this.slice(from, to));
    this.head = [];
    this.storedRange = this.keptRange = emptyRange;
    this.overwrittenElements.clear();
    this.stored = undefined;
    this.byteLength = sumPackedBytes(this.tail);
    this.changes++;
  }

  /** The number of stored records whose sequence numbers are no longer part of the list. */
  private get removedLength(): number {
    const { first, size, storedRange } = this;
    return Math.max(0, first - storedRange.from) + Math.max(0, storedRange.to - first - size);
  }

  /** Returns the part of `keptRange` that covers the indexes [from, to). */
  private findKeptRange(from: number, to: number): SequenceRange {
    const { first, keptRange } = this;
    return { from: Math.max(keptRange.from, first + from), to: Math.min(keptRange.to, first + to) };
  }

  private async readRange(
    { from, to }: SequenceRange,
    method: PageMethod,
  ): Promise<readonly Buffer[]> {
    this.stored?.requireRoom((to - from) * entryOverheadBytes);
    const elements: Buffer[] = [];
    while (from + elements.length < to)
      elements.push(...(await this.readPage({ from: from + elements.length, to }, method)));
    return elements;
  }

  /** Reads the first page of a range, which has at least one element. */
  private async readPage(
    { from, to }: SequenceRange,
    method: PageMethod,
  ): Promise<readonly Buffer[]> {
    const id = encodeElementId(from);
    if (to - from === 1) {
      await this.stored?.prepareGet(() => id);
      const content = this.stored?.get(id);
      if (content !== undefined) return [this.overwrittenElements.get(from) ?? content];
    }
    const lengthMax = Math.min(to - from, pageLength);
    const range = { from: id, to: encodeElementId(from + lengthMax), lengthMax, mayOmitIds: true };
    const page = (await this.stored?.[method](range)) ?? [];
    // Records are sorted, so none is missing if the page is full or the last has the expected number.
    if (
      page.length < lengthMax &&
      page.at(-1)?.id.equals(encodeElementId(from + page.length - 1)) !== true
    )
      throw damageError(this.stored, 'the record of one of its elements is missing');
    if (this.overwrittenElements.size === 0) return page.map(({ content }) => content);
    return page.map(({ content }, at) => this.overwrittenElements.get(from + at) ?? content);
  }
}

function getRangeLength({ from, to }: SequenceRange): number {
  return Math.max(0, to - from);
}

function sumPackedBytes(elements: readonly Buffer[]): number {
  return elements.reduce((sum, element) => sum + packedBytes(element), 0);
}

/** Inserts in chunks, because a function call accepts only about 100,000 arguments. */
function insertAll(elements: Buffer[], at: number, added: readonly Buffer[]): void {
  for (let done = 0; done < added.length; done += 10_000)
    elements.splice(at + done, 0, ...added.slice(done, done + 10_000));
}

function encodeElementId(sequence: number): ElementId {
  const id = Buffer.allocUnsafe(idBytes);
  id.writeUInt8(Math.floor(sequence / 2 ** 48));
  id.writeUIntBE(sequence % 2 ** 48, 1, 6);
  return id;
}

export function decodeSequence(id: ElementId): number {
  return id.readUInt8() * 2 ** 48 + id.readUIntBE(1, 6);
}

function toRemoval(sequence: number): ElementChange {
  return { id: encodeElementId(sequence), content: undefined };
}
