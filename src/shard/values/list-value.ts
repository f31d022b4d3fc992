/**
 * The Redis list type, stored as a deque. Element records have consecutive sequence numbers, so a
 * push or pop at either end changes no other record. For example, LPUSH on a list numbered 10 to 12
 * writes only record 9. An insertion in the middle renumbers all elements up to the nearer end.
 */
import { KvError } from '../../errors.js';
import {
  changedElementsMax,
  type CollectionValue,
  type ElementChange,
  type CollectionMetadata,
} from './collection-value.js';
import { packedBytes, PackedReader, PackedWriter } from './packed.js';
import { entryOverheadBytes, type ElementId, type StoredElements } from './stored-elements.js';

/**
 * The first sequence number of a new list. It lies in the middle of the safe integers, so the list
 * can grow at both ends. It has no zero bytes, because those would lengthen the encoded keys.
 */
const initialSequence = 0x10_80_80_80_80_80_80;
const idBytes = 7;
const pageLength = 500;

/** A half-open range of sequence numbers, [from, to). */
interface SequenceRange {
  readonly from: number;
  readonly to: number;
}

const emptyRange: SequenceRange = { from: initialSequence, to: initialSequence };

export class ListValue implements CollectionValue {
  readonly type = 'list';
  /** A counter that increases with every modification. */
  changes = 0;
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
    if (this.removedLength > changedElementsMax) throw tooManyElementsError(this.removedLength);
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
  async slice(from: number, to: number): Promise<Buffer[]> {
    const { first, keptRange, head, tail } = this;
    const [tailFrom, tailTo] = [from, to].map((index) => Math.max(0, first + index - keptRange.to));
    const stored = await this.readRange(this.findKeptRange(from, to));
    return head.slice(from, to).concat(stored, tail.slice(tailFrom, tailTo));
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
    if (this.removedLength > changedElementsMax && this.size <= changedElementsMax)
      await this.rebuildFromRange(0, this.size);
    return removed;
  }

  /** Keeps only the indexes [from, to). If few elements remain, any number may be removed. */
  async trim(from: number, to: number): Promise<void> {
    const length = to - from;
    const removed = this.size - length;
    // Rewriting a few remaining elements is cheaper than reading all the removed ones.
    const isRewriteCheaper = removed > changedElementsMax || 10 * length < removed;
    if (isRewriteCheaper && length <= changedElementsMax) return this.rebuildFromRange(from, to);
    await this.splice(to, this.size - to);
    await this.splice(0, from);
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
    const isInHead = at < size - at - length;
    const [from, to] = isInHead ? [0, at + length] : [at, size];
    const changed = getRangeLength(this.findKeptRange(from, to));
    if (changed > changedElementsMax && size - length > changedElementsMax)
      throw tooManyElementsError(changed);
    if (isInHead) await this.extendHead(to);
    else await this.extendTail(size - from);
    const [part, index] = isInHead ? [head, at] : [tail, tail.length - (size - at)];
    const removed = part.splice(index, length);
    insertAll(part, index, added);
    return removed;
  }

  /** Loads elements into memory until `head` has the given length. */
  private async extendHead(length: number): Promise<void> {
    const { head, tail, keptRange } = this;
    const missing = await this.slice(head.length, length);
    const stored = Math.min(missing.length, getRangeLength(keptRange));
    this.keptRange = { from: keptRange.from + stored, to: keptRange.to };
    tail.splice(0, missing.length - stored);
    insertAll(head, head.length, missing);
  }

  private async extendTail(length: number): Promise<void> {
    const { head, tail, keptRange, size } = this;
    const missing = await this.slice(size - length, size - tail.length);
    const stored = Math.min(missing.length, getRangeLength(keptRange));
    this.keptRange = { from: keptRange.from, to: keptRange.to - stored };
    head.length -= missing.length - stored;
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

  private async readRange({ from, to }: SequenceRange): Promise<readonly Buffer[]> {
    this.stored?.requireRoom((to - from) * entryOverheadBytes);
    const elements: Buffer[] = [];
    for (let next = from; next < to; next = from + elements.length) {
      const page = await this.readPage({ from: next, to });
      elements.push(
        ...page.map((content, at) => this.overwrittenElements.get(next + at) ?? content),
      );
    }
    return elements;
  }

  /** Reads the first page of a range, which has at least one element. */
  private async readPage({ from, to }: SequenceRange): Promise<readonly Buffer[]> {
    const id = encodeElementId(from);
    if (to - from === 1) {
      await this.stored?.prepareGet(() => id);
      const content = this.stored?.get(id);
      if (content !== undefined) return [content];
    }
    const lengthMax = Math.min(to - from, pageLength);
    const range = { from: id, to: encodeElementId(from + lengthMax), lengthMax, mayOmitIds: true };
    const page = (await this.stored?.page(range)) ?? [];
    // Records are sorted, so none is missing if the page is full or the last has the expected number.
    if (
      page.length < lengthMax &&
      page.at(-1)?.id.equals(encodeElementId(from + page.length - 1)) !== true
    )
      throw new Error(`the list has no record of each element from number ${from} on`);
    return page.map(({ content }) => content);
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

function toRemoval(sequence: number): ElementChange {
  return { id: encodeElementId(sequence), content: undefined };
}

function tooManyElementsError(size: number): KvError {
  return new KvError(
    `${size} elements of a list would be moved or removed, the limit is ${changedElementsMax}: remove fewer at once, and insert closer to an end`,
    { code: 'KV_TOO_LARGE', outcome: 'notApplied', limit: changedElementsMax, size },
  );
}
