/**
 * The base class of hashes, sets and sorted sets, whose elements are identified by name. Changed
 * elements are buffered in memory and shadow the stored ones; a packed collection is entirely in
 * memory.
 *
 * Element records are ordered by a 32-bit hash of their name, so a scan cursor is a number that is
 * valid on every replica. For example, HSCAN with cursor 1000 resumes at the first field whose hash
 * is at least 1000.
 */
import { crc32 } from 'node:zlib';
import { compareKeys } from '../../../storage/index.js';
import { KiB, MiB, noBytes, toMapKey } from '../../runtime/bytes.js';
import { type Awaitable, mapAwaitable } from '../../runtime/awaitable.js';
import type { ElementChange, CollectionMetadata } from './collection-value.js';
import { damageError, requireCount } from './damage.js';
import { IndexedSet } from './indexed-set.js';
import { mixHash } from './mix-hash.js';
import {
  entryOverheadBytes,
  type ElementId,
  type ElementRange,
  type StoredElement,
  type StoredElements,
} from './stored-elements.js';
import { bytesPerUnit, nonYieldingMeter, cheapStepUnits } from './work-meter.js';
import { successorId } from './element-codec.js';
import { isLastElementPage } from './page-end.js';
import { pageLength, splitIntoPages } from './pages.js';

/** A hash field with its value, a set member, or a sorted set member with its score. */
export interface NamedElement {
  readonly name: Buffer;
  readonly content: Buffer;
  /** The expiry of a hash field in Unix ms. If it is absent or 0, the field has none. */
  readonly expiresAtMs?: number;
  /** True for a hash field that has expired, but is still stored. Only `find` returns such a field. */
  readonly isExpired?: boolean;
}

export interface ElementScan {
  readonly elements: readonly NamedElement[];
  /** The cursor of the next page, or 0 if the scan is complete. */
  readonly next: number;
}

const hashBytes = 4;
const hashSpaceSize = 2 ** 32;
/** The `WorkMeter` cost of finding and changing an element in memory. */
const lookupUnits = 0.5;
/** Looking up one stored element takes about as long as reading this many in order. */
const elementsPerLookup = 6;
/**
 * Hashes are unevenly spaced, so a random pick chooses among this many neighbours to reduce bias.
 */
const randomPickCandidates = 16;
/** A scan treats any higher COUNT as this one. */
const scanLengthMax = 5000;
/** One page of a scan ends at this size, whatever its COUNT. */
const scanBytesMax = MiB;
/** A collection with more elements is not rewritten, because the rewrite must fit into one commit. */
const rewrittenLengthMax = 1000;
/** A collection with more bytes is not rewritten, however few elements it has. */
const rewrittenBytesMax = 256 * KiB;
/** A rewrite sizes its pages so that each skips about this many tombstones. */
const tombstonesPerPage = 5000;
/** Indexing a packed collection by name costs more than this many linear searches. */
const linearSearchesMax = 4;

export abstract class NamedElements {
  /** Always 0, because only lists have a first sequence number. */
  readonly first = 0;
  /** A counter that increases with every modification. */
  changes = 0;
  work = nonYieldingMeter;
  size = 0;
  byteLength = 0;
  /** The number of stored hash fields that have expired. `byteLength` counts them, but `size` does not. */
  expiredCount = 0;
  /** The element records in the engine, or undefined if all elements are in memory. */
  stored: StoredElements | undefined;
  /** The number of elements that were ever removed from `stored`. */
  removedCount: number;
  /** The elements of a packed collection, until `inMemoryElements` indexes them. Most reads need no index. */
  private unindexed: readonly NamedElement[] | undefined;
  private linearSearches = 0;
  private readonly elementsByName = new Map<string, NamedElement | undefined>();
  /** The names of the elements that exist in memory. The first random pick builds this set. */
  private pickableNames: IndexedSet | undefined;
  /** Caches the last element read from the engine, because an update looks it up again. */
  private lastRead: { readonly key: string; readonly content: Buffer | undefined } | undefined;

  constructor(metadata?: CollectionMetadata) {
    this.stored = metadata?.elements;
    this.removedCount = metadata?.removedCount ?? 0;
    this.size = metadata?.size ?? 0;
    this.byteLength = metadata?.byteLength ?? 0;
  }

  /** The elements in memory, by name. An undefined value marks a removed element. */
  private get inMemoryElements(): Map<string, NamedElement | undefined> {
    if (this.unindexed !== undefined) {
      for (const element of this.unindexed)
        this.elementsByName.set(toMapKey(element.name), element);
      this.unindexed = undefined;
    }
    return this.elementsByName;
  }

  /** Fills a new collection with the elements of a packed record of `byteLength` bytes. */
  protected loadPacked(elements: readonly NamedElement[], byteLength: number): void {
    this.unindexed = elements;
    this.size = elements.length;
    this.byteLength = byteLength;
  }

  /** Returns the size of an element in the packed encoding. */
  protected abstract measureElement(element: NamedElement): number;

  protected decodeStored(name: Buffer, content: Buffer): NamedElement {
    return { name, content };
  }

  protected encodeChange(id: ElementId, { content }: NamedElement): ElementChange {
    return { id, content };
  }

  protected findVisible(name: Buffer): NamedElement | undefined {
    const element = this.find(name);
    return element?.isExpired === true ? undefined : element;
  }

  protected find(name: Buffer): NamedElement | undefined {
    if (this.unindexed !== undefined && this.linearSearches++ < linearSearchesMax)
      return this.unindexed.find((element) => compareKeys(element.name, name) === 0);
    const key = toMapKey(name);
    const cached = this.inMemoryElements.get(key);
    if (cached !== undefined || this.stored === undefined || this.inMemoryElements.has(key))
      return cached;
    if (this.lastRead?.key !== key)
      this.lastRead = { key, content: this.stored.get(nameToElementId(name)) };
    const { content } = this.lastRead;
    return content && this.decodeStored(name, content);
  }

  /** Returns whether the in-memory state overrides the stored record for this name. */
  protected hasChanged(name: Buffer): boolean {
    return this.inMemoryElements.size > 0 && this.inMemoryElements.has(toMapKey(name));
  }

  /** Inserts or replaces an element and returns whether it is new. */
  protected put(element: NamedElement): boolean {
    const old = this.find(element.name);
    this.replace(old, element);
    return old === undefined;
  }

  /** Waits for a slow disk, or yields to the event loop if that is due. Await this before each `find`. */
  protected prepareFind(name: Buffer): Promise<void> | undefined {
    return this.work.charge(lookupUnits + name.length / bytesPerUnit)
      ? this.work.pause().then(() => this.prepareRead(name))
      : this.prepareRead(name);
  }

  private prepareRead(name: Buffer): Promise<void> | undefined {
    if (this.stored === undefined) return undefined;
    const key = toMapKey(name);
    if (this.lastRead?.key === key) return undefined;
    // Another node need not be asked for an element that is in memory.
    if (this.stored.expect !== undefined && this.inMemoryElements.has(key)) return undefined;
    return this.stored.prepareGet(() => nameToElementId(name));
  }

  /**
   * Announces that these elements are looked up next, so that another node can send them together.
   * The names are `words[first]`, `words[first + step]` and so on.
   */
  expect(words: readonly Buffer[], first = 0, step = 1): void {
    this.stored?.expect?.(iterateIds(words, first, step));
  }

  /** Removes an element and returns whether it existed. */
  async delete(name: Buffer): Promise<boolean> {
    await this.prepareFind(name);
    const old = this.findVisible(name);
    if (old !== undefined) this.remove(old);
    return old !== undefined;
  }

  /** Stores `element`. `old` must be the current element of that name, if there is one. */
  protected replace(old: NamedElement | undefined, element: NamedElement): void {
    const key = toMapKey(element.name);
    this.inMemoryElements.set(key, element);
    this.pickableNames?.add(key);
    this.byteLength +=
      this.measureElement(element) - (old === undefined ? 0 : this.measureElement(old));
    this.size += old === undefined ? 1 : 0;
    this.changes++;
  }

  protected remove(old: NamedElement): void {
    const key = toMapKey(old.name);
    this.pickableNames?.delete(key);
    if (this.stored === undefined) this.inMemoryElements.delete(key);
    else {
      this.inMemoryElements.set(key, undefined);
      this.removedCount++;
    }
    this.byteLength -= this.measureElement(old);
    this.size--;
    this.changes++;
    // An empty collection is deleted, together with any records that its count has missed.
    if (this.size + this.expiredCount === 0 && this.byteLength > 0)
      throw damageError(this.stored, 'its count ends before its size in bytes does');
  }

  /** Lists the elements of a collection that is small enough to be packed. */
  protected listPacked(): NamedElement[] {
    return [...this.inMemoryElements.values()].filter((element) => element !== undefined);
  }

  protected listInMemory(): Awaitable<NamedElement[]> {
    const elements: NamedElement[] = [];
    const listing = this.work.forEach(
      this.unindexed ?? this.inMemoryElements.values(),
      (element) => element && elements.push(element),
      cheapStepUnits,
    );
    return mapAwaitable(listing, () => elements);
  }

  protected listAll(): Awaitable<readonly NamedElement[]> {
    return this.stored === undefined ? this.listInMemory() : this.readAll(this.stored);
  }

  private async readAll(stored: StoredElements): Promise<readonly NamedElement[]> {
    if (this.expiredCount > 0) return this.readVisible(stored);
    const elements = await this.listInMemory();
    const storedBytes = elements.length === 0 ? this.byteLength : 0;
    stored.requireRoom(storedBytes + (this.size - elements.length) * entryOverheadBytes);
    for await (const page of iteratePages(stored, {}, pageLength))
      for (const element of this.filterUnchanged(page)) elements.push(element);
    requireCount(stored, 'elements', this.size, elements.length);
    return elements;
  }

  /** Reads a hash that still stores expired fields. Those do not count against the job's read limit. */
  private async readVisible(stored: StoredElements): Promise<readonly NamedElement[]> {
    const elements: NamedElement[] = [];
    for await (const page of this.iterateElements('contents'))
      for (const element of page) {
        stored.chargeRetained(this.measureElement(element), 1);
        elements.push(element);
      }
    return elements;
  }

  /**
   * Yields all elements in pages, which do not count against the job's read limit. The collection must
   * not change meanwhile. With `names`, the contents may be empty. A hash must ask for `contents`,
   * because they hold the expiries of its fields.
   */
  async *iterateElements(needed: 'names' | 'contents'): AsyncGenerator<readonly NamedElement[]> {
    const inMemory = await this.listInMemory();
    yield* splitIntoPages(inMemory);
    if (this.stored === undefined) return;
    const range = { mayOmitContents: needed === 'names' };
    let unreadCount = this.size - inMemory.length;
    for await (const page of iteratePages(skim(this.stored), range, pageLength)) {
      const elements = this.filterUnchanged(page);
      // The caller is charged only for visible fields, so they must not keep expired ones in memory.
      yield this.expiredCount > 0 ? elements.map(copyElement) : elements;
      unreadCount -= elements.length;
      if (this.expiredCount > 0 && unreadCount === 0) return;
    }
    requireCount(this.stored, 'elements', this.size, this.size - unreadCount);
  }

  /**
   * Returns the content of each name in this set or sorted set, or undefined for a missing one. With
   * `names`, the contents may be empty. All sets are stored in the order of their members' hashes. The
   * names in one page of another set therefore lie in a narrow range of this set, which is scanned
   * instead of looking up each name.
   */
  async findEach(
    names: readonly Buffer[],
    needed: 'names' | 'contents',
  ): Promise<readonly (Buffer | undefined)[]> {
    const scanned = this.stored && (await this.findInHashRange(this.stored, names, needed));
    if (scanned === undefined) this.expect(names);
    const contents: (Buffer | undefined)[] = [];
    for (const name of names)
      if (scanned === undefined || this.hasChanged(name)) {
        await this.prepareFind(name);
        contents.push(this.find(name)?.content);
      } else contents.push(scanned.get(toMapKey(name)));
    return contents;
  }

  /** Returns the stored contents by name, or undefined if looking up each name is cheaper. */
  private async findInHashRange(
    stored: StoredElements,
    names: readonly Buffer[],
    needed: 'names' | 'contents',
  ): Promise<ReadonlyMap<string, Buffer> | undefined> {
    const hashes = await this.work.map(names, hashName, lookupUnits);
    const [first, end] = [Math.min(...hashes), Math.max(...hashes) + 1];
    const expectedLength = (this.size * (end - first)) / hashSpaceSize;
    if (names.length <= elementsPerLookup || expectedLength > elementsPerLookup * names.length)
      return undefined;
    const to = end < hashSpaceSize ? encodeHashPrefix(end) : undefined;
    const range = { from: encodeHashPrefix(first), to, mayOmitContents: needed === 'names' };
    const [wanted, found] = [new Set(hashes), new Map<string, Buffer>()];
    // The contents are copied, because they would keep their pages in memory.
    for await (const page of iteratePages(skim(stored), range, pageLength))
      for (const { id, content } of page)
        if (wanted.has(id.readUInt32BE()))
          found.set(
            id.toString('latin1', hashBytes),
            needed === 'names' ? noBytes : Buffer.from(content),
          );
    return found;
  }

  /** Whether the collection is small, and has lost enough elements to be worth a `rewrite`. */
  get isSparse(): boolean {
    if (this.expiredCount > 0) return false;
    const { size, byteLength, removedCount } = this;
    const isSmall = size > 0 && size <= rewrittenLengthMax && byteLength <= rewrittenBytesMax;
    const { sparseRemovalsMin: min, sparseRemovalsPerElementMin: perElement } =
      this.work.thresholds;
    return isSmall && removedCount >= Math.max(min, perElement * size);
  }

  /** Moves all elements into memory, so that the commit stores them as a new collection. */
  async rewrite(): Promise<void> {
    const { stored } = this;
    if (stored === undefined) return;
    // The elements that this commit removes are still stored.
    const lengthMax = Math.ceil(
      (tombstonesPerPage * (this.size + this.inMemoryElements.size)) / this.removedCount,
    );
    const unchanged: NamedElement[] = [];
    // The job did not ask for these elements, so they do not count against its read limit.
    for await (const page of iteratePages(skim(stored), {}, Math.min(lengthMax, pageLength))) {
      unchanged.push(...this.filterUnchanged(page));
      stored.countSkipped(tombstonesPerPage);
    }
    const inMemory = await this.listInMemory();
    requireCount(stored, 'elements', this.size, inMemory.length + unchanged.length);
    await this.work.forEach(unchanged, (element) => this.replace(element, element));
    await this.work.forEach(
      this.inMemoryElements,
      ([key, element]) => element ?? this.inMemoryElements.delete(key),
      cheapStepUnits,
    );
    this.stored = undefined;
    this.removedCount = 0;
  }

  /** Picks an element using `random` in [0, 1). Returns undefined if the collection is empty. */
  protected async pickElement(random: number): Promise<NamedElement | undefined> {
    if (this.work.charge()) await this.work.pause();
    const position = random * this.size;
    const own = (this.pickableNames ??= await this.indexNames());
    if (this.stored === undefined || position < own.size)
      return this.inMemoryElements.get(own.at(Math.floor(position)) ?? '');
    const rest = (position - own.size) / (this.size - own.size);
    const picked = await this.pickStored(this.stored, rest * hashSpaceSize);
    if (picked === undefined) {
      requireCount(this.stored, 'elements', this.size, own.size);
      return undefined;
    }
    this.stored.chargeRetained(this.measureElement(picked), 1);
    return copyElement(picked);
  }

  private async indexNames(): Promise<IndexedSet> {
    const names = new IndexedSet();
    await this.work.forEach(
      this.inMemoryElements,
      ([key, element]) => {
        if (element !== undefined) names.add(key);
      },
      cheapStepUnits,
    );
    return names;
  }

  private async pickStored(
    stored: StoredElements,
    position: number,
  ): Promise<NamedElement | undefined> {
    const start = encodeHashPrefix(Math.floor(position));
    // Wrap around to the start if no element follows the chosen hash.
    for (const range of [{ from: start }, { to: start }])
      for await (const page of iteratePages(skim(stored), range, randomPickCandidates)) {
        const found = this.filterUnchanged(page);
        if (found.length > 0) return found[Math.floor((position % 1) * found.length)];
      }
    return undefined;
  }

  /** Returns about `count` elements starting at `cursor`. Cursor 0 starts a new scan. */
  scan(cursor: number, count: number): Awaitable<ElementScan> {
    if (this.stored === undefined)
      return mapAwaitable(this.listInMemory(), (elements) => ({ elements, next: 0 }));
    if (cursor >= hashSpaceSize) return { elements: [], next: 0 };
    return this.scanStored(this.stored, cursor, Math.min(count, scanLengthMax));
  }

  private async scanStored(
    stored: StoredElements,
    cursor: number,
    count: number,
  ): Promise<ElementScan> {
    const { records, end } = await readScanPage(stored, cursor, count);
    const elements = [...this.filterUnchanged(records)];
    for (const element of await this.listInMemory()) {
      if (this.work.charge(lookupUnits)) await this.work.pause();
      const hash = hashName(element.name);
      if (hash >= cursor && hash < end) elements.push(element);
    }
    return { elements, next: end % hashSpaceSize };
  }

  *elementChanges(): Generator<ElementChange> {
    for (const [key, element] of this.inMemoryElements) {
      const id = nameToElementId(Buffer.from(key, 'latin1'));
      yield element === undefined ? { id, content: undefined } : this.encodeChange(id, element);
    }
  }

  private filterUnchanged(page: readonly StoredElement[]): readonly NamedElement[] {
    return page
      .map(({ id, content }) => this.decodeStored(elementIdToName(id), content))
      .filter(({ name, isExpired }) => isExpired !== true && !this.hasChanged(name));
  }
}

/**
 * Reads about `count` records from the hash `cursor` on, and returns the hash at which they end. It
 * looks one record ahead, so that a scan ends with its last element instead of an empty page.
 */
async function readScanPage(
  stored: StoredElements,
  cursor: number,
  count: number,
): Promise<{ readonly records: readonly StoredElement[]; readonly end: number }> {
  const records: StoredElement[] = [];
  let [bytes, end] = [0, cursor];
  const range = { from: encodeHashPrefix(cursor) };
  for await (const page of iteratePages(stored, range, Math.min(count + 1, pageLength)))
    for (const record of page) {
      const hash = record.id.readUInt32BE();
      // A cursor cannot split a hash value, so include all elements that share the last hash.
      if (hash >= end && (records.length >= count || bytes >= scanBytesMax))
        return { records, end };
      records.push(record);
      bytes += record.id.length + record.content.length;
      end = hash + 1;
    }
  return { records, end: hashSpaceSize };
}

/** Copies an element, so that it does not keep the page from which it was read in memory. */
function copyElement(element: NamedElement): NamedElement {
  return { ...element, name: Buffer.from(element.name), content: Buffer.from(element.content) };
}

type PageSource = Pick<StoredElements, 'page' | 'fullPageBytesMin'>;

/** Returns a source of pages that do not count against the job's read limit. */
function skim(stored: StoredElements): PageSource {
  return { page: (range) => stored.skimPage(range), fullPageBytesMin: stored.fullPageBytesMin };
}

/** Iterates over a range of stored elements, page by page. */
async function* iteratePages(
  stored: PageSource,
  range: Pick<ElementRange, 'from' | 'to' | 'mayOmitContents'>,
  lengthMax: number,
): AsyncGenerator<readonly StoredElement[]> {
  let page = await stored.page({ ...range, lengthMax });
  for (let last = page.at(-1); last !== undefined; last = page.at(-1)) {
    yield page;
    if (isLastElementPage(stored, page, lengthMax)) return;
    page = await stored.page({ ...range, from: successorId(last.id), lengthMax });
  }
}

function* iterateIds(words: readonly Buffer[], first: number, step: number): Generator<ElementId> {
  for (const [index, word] of words.entries())
    if (index % step === first) yield nameToElementId(word);
}

/** Returns the position of an element in the order of HSCAN, SSCAN and ZSCAN. */
export const hashName = (name: Uint8Array): number => mixHash(crc32(name));

function encodeHashPrefix(hash: number): ElementId {
  const id = Buffer.allocUnsafe(hashBytes);
  id.writeUInt32BE(hash);
  return id;
}

export function nameToElementId(name: Uint8Array): ElementId {
  return Buffer.concat([encodeHashPrefix(hashName(name)), name]);
}

export function elementIdToName(id: ElementId): Buffer {
  return id.subarray(hashBytes);
}
