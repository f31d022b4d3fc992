/**
 * The records of one stream as an ordered map. A job's changes are buffered in memory and shadow the
 * stored records. For example, after XADD a scan returns the stored entries and then the new one.
 */
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { CollectionMetadata, ElementChange } from '../collection-value.js';
import { SortedList } from '../sorted-list.js';
import type { ElementRange, StoredElement, StoredElements } from '../stored-elements.js';
import { bytesPerUnit, nonYieldingMeter } from '../work-meter.js';
import { ReadAhead } from './read-ahead.js';
import type { KeyRange } from './stream-codec.js';

export interface ScanOptions {
  readonly reverse?: boolean | undefined;
  /** The number of records that the caller expects to need. It only sizes the first page. */
  readonly expected?: number | undefined;
  /** True if the job is likely to need the following records too. A reverse scan ignores this. */
  readonly readsAhead?: boolean | undefined;
}

interface RecordChange extends ElementChange {
  /** Whether the engine has a record with this key. */
  readonly isStored: boolean;
}

/** Pages start small, because the engine may read a whole page even if the range ends earlier. */
const firstPageLengthMax = 32;
/** Pages grow fourfold up to this length. */
const pageLengthMax = 500;
/** The `WorkMeter` cost of starting a page, in addition to that of its records. */
const pageUnits = 4;
const zeroByte = Buffer.of(0);
const toName = (key: Buffer): string => key.toString('latin1');

export class StreamRecords {
  /** The records in the engine, or undefined if all are in memory. */
  readonly stored: StoredElements | undefined;
  work = nonYieldingMeter;
  count: number;
  byteLength: number;
  private readonly changes = new Map<string, RecordChange>();
  /** The keys of `changes`, in order. */
  private readonly changedNames = new SortedList<string>();
  /** Caches point reads, because all jobs of a batch read the same group and consumers. */
  private readonly loaded = new Map<string, Buffer | undefined>();
  private readonly readAhead = new ReadAhead();

  constructor(metadata?: CollectionMetadata) {
    this.stored = metadata?.elements;
    this.count = metadata?.size ?? 0;
    this.byteLength = metadata?.byteLength ?? 0;
  }

  /** The number of records that the commit will write or delete. */
  get changeCount(): number {
    return this.changes.size;
  }

  async get(key: Buffer): Promise<Buffer | undefined> {
    if (this.work.charge()) await this.work.pause();
    const name = toName(key);
    const change = this.changes.get(name);
    if (change !== undefined || this.stored === undefined) return change?.content;
    if (!this.loaded.has(name)) {
      await this.stored.prepareGet(() => key);
      this.loaded.set(name, this.stored.get(key));
    }
    return this.loaded.get(name);
  }

  /** Writes a record, or deletes it if `content` is undefined. */
  async set(key: Buffer, content: Buffer | undefined): Promise<void> {
    this.replace(key, await this.get(key), content);
  }

  /** Works like `set` without reading the engine. `old` must be the record's current content. */
  replace(key: Buffer, old: Buffer | undefined, content: Buffer | undefined): void {
    if (old === undefined && content === undefined) return;
    this.count += Number(content !== undefined) - Number(old !== undefined);
    if (old !== undefined) this.byteLength -= key.length + old.length;
    if (content !== undefined) this.byteLength += key.length + content.length;
    const name = toName(key);
    const known = this.changes.get(name);
    const isStored = known?.isStored ?? old !== undefined;
    if (content === undefined && !isStored) {
      this.changes.delete(name);
      this.changedNames.remove(this.findPosition(name));
      return;
    }
    if (known === undefined) this.changedNames.insert(this.findPosition(name), name);
    this.changes.set(name, { id: key, content, isStored });
  }

  /**
   * Yields the records of a range. They do not count against the job's read limit, so a caller that
   * keeps them must call `charge`. The caller may change the records that it has already received.
   */
  async *scan(range: KeyRange, options?: ScanOptions): AsyncGenerator<StoredElement, void> {
    for await (const page of this.scanPages(range, options))
      for (const record of page) {
        if (this.work.charge(1 + record.content.length / bytesPerUnit)) await this.work.pause();
        yield record;
      }
  }

  /** Works like `scan`, but yields each stored page together with any number of changed records. */
  async *scanPages(
    range: KeyRange,
    { reverse = false, expected = Infinity, readsAhead = false }: ScanOptions = {},
  ): AsyncGenerator<Iterable<StoredElement>, void> {
    let { from, to } = range;
    let lengthMax = Math.max(1, Math.min(expected, firstPageLengthMax));
    while (from.compare(to) < 0) {
      if (this.work.charge(pageUnits)) await this.work.pause();
      const page = await this.readStoredPage({ from, to, reverse, lengthMax }, readsAhead);
      // The page tells what is stored up to its last key. An empty page covers the rest of the range.
      const edge = page.at(-1)?.id;
      const covered = reverse
        ? { from: edge ?? from, to }
        : { from, to: edge === undefined ? to : Buffer.concat([edge, zeroByte]) };
      yield this.changes.size === 0 ? page : this.mergeChanges(page, covered, reverse);
      if (reverse) to = covered.from;
      else from = covered.to;
      lengthMax = Math.min(4 * lengthMax, pageLengthMax);
    }
  }

  private readStoredPage(
    range: KeyRange & ElementRange,
    readsAhead: boolean,
  ): Awaitable<readonly StoredElement[]> {
    const { stored, readAhead } = this;
    if (stored === undefined) return [];
    if (range.reverse === true) return stored.skimPage(range);
    return (
      readAhead.findPage(range) ??
      (readsAhead ? readAhead.readPage(stored, range, range.lengthMax) : stored.skimPage(range))
    );
  }

  /** Counts a record that stays in memory. Throws KvError if the job has read too much. */
  charge({ id, content }: StoredElement): void {
    this.stored?.chargeRetained(id.length + content.length, 1);
  }

  /** Lists the changed records in key order. */
  *listChanges(): Generator<ElementChange> {
    for (const name of this.changedNames.slice()) {
      const change = this.changes.get(name);
      if (change !== undefined) yield change;
    }
  }

  /** Lists the changed keys of a range a few at a time, because most scans need only the first. */
  private *listChangedNames(range: KeyRange, reverse: boolean): Generator<string> {
    for (let [from, to] = [toName(range.from), toName(range.to)]; ;) {
      const [start, end] = [this.findPosition(from), this.findPosition(to)];
      const names = reverse
        ? this.changedNames.slice(Math.max(start, end - firstPageLengthMax), end).reverse()
        : this.changedNames.slice(start, Math.min(end, start + firstPageLengthMax));
      yield* names;
      const last = names[firstPageLengthMax - 1];
      if (last === undefined) return;
      if (reverse) to = last;
      else from = `${last}\0`;
    }
  }

  private *mergeChanges(
    page: readonly StoredElement[],
    range: KeyRange,
    reverse: boolean,
  ): Generator<StoredElement> {
    const direction = reverse ? -1 : 1;
    let next = 0;
    for (const name of this.listChangedNames(range, reverse)) {
      const change = this.changes.get(name);
      if (change === undefined) continue;
      for (let record = page[next]; record !== undefined; record = page[++next]) {
        const order = record.id.compare(change.id) * direction;
        if (order > 0) break;
        if (order < 0) yield record;
      }
      if (change.content !== undefined) yield { id: change.id, content: change.content };
    }
    yield* page.slice(next);
  }

  /** Returns the index of the first changed key that is not below `name`. */
  private findPosition(name: string): number {
    return this.changedNames.findIndex((each) => each < name);
  }
}
