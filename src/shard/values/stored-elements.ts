/**
 * Snapshot reads of expanded collections (one record per element). A job sees the records as they
 * were when it began. For example, after HSET this class still returns the old field; the new one
 * stays in the collection object until it is logged.
 */
import {
  KeyKind,
  kindRange,
  extractKeySuffix,
  readPageInSteps,
  slotKey,
  type Engine,
  type EngineSnapshot,
  type Pair,
  type SlotInstance,
  type SnapshotPageOptions,
} from '../../../storage/index.js';
import { asBuffer, MiB, noBytes } from '../../runtime/bytes.js';
import { jobBudget } from '../../config/job-budget.js';
import { mapAwaitable, type Awaitable } from '../../runtime/awaitable.js';
import { tooLargeError } from '../../runtime/errors.js';
import { decodeElementContent } from './element-codec.js';
import type { ValueThresholds } from './thresholds.js';
import { WorkMeter, bytesPerUnit } from './work-meter.js';
import type { LandmarkOpener } from './ranks/rank-cache.js';
import { advanceSearch, type KnownLandmarks, type RankSearch } from './ranks/rank-search.js';

/** The bytes that one job may read from expanded collections, which bounds its memory use. */
export const readBytesPerJobMax = 40 * MiB;
/** A job that writes may also read all that its budget lets it move or remove. */
export const readBytesPerWritingJobMax = readBytesPerJobMax + jobBudget.bytes;
/** The estimated memory of one engine entry in addition to its bytes. */
export const entryOverheadBytes = 100;

/** The element records that one commit may change only to free disk space. */
const cleanupRecordsMax = 4000;

/** What is left of `cleanupRecordsMax`. */
export interface CleanupBudget {
  records: number;
}

/** The engine snapshot and slot instance from which elements are read. */
export interface ElementSource {
  readonly view: EngineSnapshot;
  /** Loads a page in the background if the disk is slow, so that `view` need not wait for it. */
  readonly prefetchPage?: Engine['prefetchPage'] | undefined;
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  readonly slotInstance: SlotInstance;
  /** The rank cache as `view` sees it. Without it, ranks are counted from the ends of a set. */
  readonly openLandmarks?: LandmarkOpener | undefined;
  /** Yields to the event loop. May reject with KvError if the request has timed out. */
  readonly yieldToLoop: () => Promise<void>;
}

/** Accounts for a job's element reads: enforces the byte limit and yields to the event loop. */
export class ElementBudget extends WorkMeter {
  /** Shared by all collections of the keyspace, because their changes go into one commit. */
  readonly cleanup: CleanupBudget = { records: cleanupRecordsMax };
  /** Reserves node-wide memory for all that the current job has read. Throws if there is none. */
  reservation: { require(bytes: number): void } | undefined;
  private currentJobBytes = 0;
  private earlierJobsBytes = 0;
  private bytesMax = readBytesPerJobMax;

  /** Starts the accounting for the next job. */
  beginJob(): void {
    this.earlierJobsBytes += this.currentJobBytes;
    this.currentJobBytes = 0;
    this.bytesMax = readBytesPerJobMax;
  }

  raiseReadLimit(): void {
    this.bytesMax = readBytesPerWritingJobMax;
  }

  /**
   * Whether the jobs of the batch have together read more than one job may. This matters because
   * their results stay in memory until the batch is logged.
   */
  get isExhausted(): boolean {
    return this.earlierJobsBytes + this.currentJobBytes > readBytesPerJobMax;
  }

  /** Counts entries that are read but not retained. They cost time but no memory. */
  countSkipped(entries: number): void {
    this.charge(entries);
  }

  /** Charges a read to the job's budget. Throws KvError if the budget is exceeded. */
  chargeRead(entries: number, bytes: number): void {
    this.charge(entries + bytes / bytesPerUnit);
    this.currentJobBytes += bytes + entries * entryOverheadBytes;
    this.requireRoom(0);
  }

  hasRoom(bytes: number): boolean {
    return this.currentJobBytes + bytes <= this.bytesMax;
  }

  /** Throws KvError if the job may not read this many more bytes, or the node has no memory for them. */
  requireRoom(bytes: number): void {
    if (!this.hasRoom(bytes))
      throw tooLargeError(
        `the elements that are read together have more than ${this.bytesMax} bytes: read fewer at once, for example with SCAN`,
        { limit: this.bytesMax },
      );
    this.reservation?.require(this.currentJobBytes + bytes);
  }
}

/** Converts an element record to the `content` that reads return. */
export type ContentDecoder = (record: Uint8Array) => Uint8Array;

/** Opens the expanded collections of one slot. */
export interface ElementOpener {
  openElements(collectionId: Buffer, options?: OpenOptions): StoredElements;
}

export interface OpenOptions {
  /** The stored key of the collection. */
  readonly key?: Uint8Array;
  /** The revision of that key. */
  readonly revision?: number;
  readonly decodeContent?: ContentDecoder | undefined;
}

/** Reads elements from a snapshot of this node's engine. */
export class ElementReader extends ElementBudget implements ElementOpener {
  readonly source: ElementSource;

  constructor(source: ElementSource, thresholds?: ValueThresholds) {
    super(source.yieldToLoop, thresholds);
    this.source = source;
  }

  openElements(collectionId: Buffer, options: OpenOptions = {}): StoredElements {
    return new EngineElements(this, collectionId, options);
  }

  /** Yields to the event loop if that is due, and prefetches the page on a slow disk. */
  preparePage(locatePage: () => SnapshotPageOptions): Promise<void> | undefined {
    const { prefetchPage } = this.source;
    return this.yieldIfDue()?.then(() => prefetchPage?.(locatePage)) ?? prefetchPage?.(locatePage);
  }
}

/** Identifies an element within its collection: the record key after the collection id. */
export type ElementId = Buffer;

export interface StoredElement {
  readonly id: ElementId;
  /** The element's content, or empty for an entry of the score index. */
  readonly content: Buffer;
}

export interface ElementRange {
  /** The inclusive lower bound, or undefined to start at the first element. */
  readonly from?: ElementId | undefined;
  /** The exclusive upper bound, or undefined to read through the last element. */
  readonly to?: ElementId | undefined;
  readonly reverse?: boolean;
  /** The maximum number of elements to read. */
  readonly lengthMax: number;
  /** If true, a full page (`lengthMax` elements) may leave each `id` empty, which saves reading it. */
  readonly mayOmitIds?: boolean;
  /** If true, each `content` may be left empty, which saves reading it. */
  readonly mayOmitContents?: boolean;
}

/** A page of a collection's elements or score index, in engine keys. */
interface ElementPage extends SnapshotPageOptions {
  /** The bytes with which all keys of this collection and kind begin. */
  readonly keyPrefix: Uint8Array;
}

/**
 * The stored elements of one collection. They may be on another node, so each synchronous read must
 * follow its `prepare` call.
 */
export interface StoredElements {
  /** The stored key from which the collection was loaded, for error messages. */
  readonly key: Uint8Array;
  readonly collectionId: Buffer;
  readonly cleanup: CleanupBudget;
  /** A page whose records are larger than this may end early; see `isLastElementPage`. */
  readonly fullPageBytesMin: number;
  /** Announces the ids that `get` will be asked for next. Only a source that batches its reads has this. */
  expect?(ids: Iterator<ElementId>): void;
  /** Waits until an element can be read without delay, or yields to the event loop if that is due. */
  prepareGet(getId: () => ElementId): Promise<void> | undefined;
  get(id: ElementId): Buffer | undefined;
  /** Reads the first page of a range in id order, or with `reverse` the last. Empty if none remain. */
  page(range: ElementRange): Promise<readonly StoredElement[]>;
  /** Works like `page`, but the caller reports the elements that it keeps with `chargeRetained`. */
  skimPage(range: ElementRange): Promise<readonly StoredElement[]>;
  /** Works like `prepareGet` for a page of the score index. */
  prepareScorePage(range: ElementRange): Promise<void> | undefined;
  /**
   * Reads a page of the score index, whose ids are an 8-byte sortable score followed by the member.
   * Many entries are only skipped, so the caller reports those it keeps with `chargeRetained`.
   */
  readScorePage(range: ElementRange): readonly StoredElement[];
  /** Takes a bounded step of a search in the score index, which has `size` entries. */
  advanceRankSearch(search: RankSearch, size: number): Promise<RankSearch>;
  /** Counts records that cost time but no memory, so that a later read yields to the event loop. */
  countSkipped(records: number): void;
  /** Charges bytes and records that stay in memory. Throws KvError if the budget is exceeded. */
  chargeRetained(bytes: number, records?: number): void;
  /** Throws KvError if reading this many bytes would exceed the budget, before seconds are spent on it. */
  requireRoom(bytes: number): void;
}

class EngineElements implements StoredElements {
  readonly key: Uint8Array;
  readonly collectionId: Buffer;
  private readonly reader: ElementReader;
  private readonly revision: number;
  private readonly decodeContent: ContentDecoder;
  /**
   * The cached ranks of this sorted set that are valid for the job's snapshot. They are looked up when
   * the job first searches for a rank.
   */
  private landmarks: KnownLandmarks | undefined;
  /**
   * The page that the next `readScorePage` returns. That method is synchronous, so `prepareScorePage`
   * reads the page in advance, and can yield to the event loop while it does.
   */
  private prepared: { range: ElementRange; elements: readonly StoredElement[] } | undefined;

  constructor(
    reader: ElementReader,
    collectionId: Buffer,
    { key = noBytes, revision = 0, decodeContent = decodeElementContent }: OpenOptions,
  ) {
    this.key = key;
    this.decodeContent = decodeContent;
    this.reader = reader;
    this.revision = revision;
    this.collectionId = collectionId;
  }

  get cleanup(): CleanupBudget {
    return this.reader.cleanup;
  }

  get fullPageBytesMin(): number {
    return this.reader.source.view.fullPageBytesMin;
  }

  prepareGet(getId: () => ElementId): Promise<void> | undefined {
    return this.reader.preparePage(() => {
      const start = this.toElementKey(getId());
      return { start, end: Buffer.concat([start, zeroByte]), lengthMax: 1 };
    });
  }

  get(id: ElementId): Buffer | undefined {
    const stored = this.reader.source.view.get(this.toElementKey(id));
    this.reader.chargeRead(1, stored?.byteLength ?? 0);
    return stored && asBuffer(this.decodeContent(stored));
  }

  async page(range: ElementRange): Promise<readonly StoredElement[]> {
    const page = this.locatePage(KeyKind.element, range);
    await this.reader.preparePage(() => page);
    return this.read(page, true);
  }

  async skimPage(range: ElementRange): Promise<readonly StoredElement[]> {
    const page = this.locatePage(KeyKind.element, range);
    await this.reader.preparePage(() => page);
    return this.read(page, false);
  }

  readScorePage(range: ElementRange): readonly StoredElement[] {
    const { prepared } = this;
    this.prepared = undefined;
    if (prepared?.range === range) return prepared.elements;
    const page = this.locatePage(KeyKind.score, range);
    return isEmptyRange(page)
      ? []
      : this.decodePage(page, this.reader.source.view.page(page), false);
  }

  prepareScorePage(range: ElementRange): Promise<void> | undefined {
    const page = this.locatePage(KeyKind.score, range);
    const read = (): Awaitable<undefined> =>
      mapAwaitable(this.read(page, false), (elements) => {
        this.prepared = { range, elements };
        return undefined;
      });
    return this.reader.preparePage(() => page)?.then(read) ?? read();
  }

  advanceRankSearch(search: RankSearch, size: number): Promise<RankSearch> {
    const { collectionId, revision, reader } = this;
    this.landmarks ??= reader.source.openLandmarks?.({ collectionId, size, revision });
    return advanceSearch(search, this, this.landmarks);
  }

  countSkipped(records: number): void {
    this.reader.countSkipped(records);
  }

  chargeRetained(bytes: number, records = 0): void {
    this.reader.chargeRead(records, bytes);
  }

  requireRoom(bytes: number): void {
    this.reader.requireRoom(bytes);
  }

  private toElementKey(id: ElementId): Uint8Array {
    const { prefix, slotInstance } = this.reader.source;
    return slotKey(prefix, slotInstance, KeyKind.element, Buffer.concat([this.collectionId, id]));
  }

  private locatePage(
    kind: typeof KeyKind.element | typeof KeyKind.score,
    { from, to, reverse = false, lengthMax, mayOmitIds, mayOmitContents }: ElementRange,
  ): ElementPage {
    const { prefix, slotInstance } = this.reader.source;
    const prefixRange = (id: Uint8Array): ReturnType<typeof kindRange> =>
      kindRange(prefix, slotInstance, kind, Buffer.concat([this.collectionId, id]));
    const all = prefixRange(new Uint8Array());
    const start = from === undefined ? all.start : prefixRange(from).start;
    const end = to === undefined ? all.end : prefixRange(to).start;
    const mayOmitValues = kind === KeyKind.score || mayOmitContents;
    return {
      keyPrefix: all.start,
      start,
      end,
      reverse,
      lengthMax,
      mayOmitKeys: mayOmitIds,
      mayOmitValues,
    };
  }

  private read(page: ElementPage, isRetained: boolean): Awaitable<readonly StoredElement[]> {
    if (isEmptyRange(page)) return [];
    const reading = readPageInSteps(this.reader.source.view, page);
    return mapAwaitable(reading, (found) => this.decodePage(page, found, isRetained));
  }

  private decodePage(
    page: ElementPage,
    found: readonly Pair[],
    isRetained: boolean,
  ): readonly StoredElement[] {
    const { keyPrefix, mayOmitValues = false } = page;
    let bytes = 0;
    const elements = found.map(({ key, value }) => {
      const id = key.length === 0 ? noBytes : extractKeySuffix(key, keyPrefix);
      const content = mayOmitValues ? noBytes : asBuffer(this.decodeContent(value));
      bytes += id.length + content.length;
      return { id, content };
    });
    if (isRetained) this.reader.chargeRead(found.length, bytes);
    else this.reader.charge(found.length + bytes / bytesPerUnit);
    return elements;
  }
}

const zeroByte = Buffer.of(0);

const isEmptyRange = ({ start, end }: ElementPage): boolean => Buffer.compare(start, end) >= 0;
