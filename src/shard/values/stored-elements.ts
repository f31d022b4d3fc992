/**
 * Snapshot reads of expanded collections (one record per element). A job sees the records as they
 * were when it began. For example, after HSET this class still returns the old field; the new one
 * stays in the collection object until it is logged.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  extractKeySuffix,
  slotKey,
  type EngineSnapshot,
  type SlotInstance,
} from '../../../storage/index.js';
import { MiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { collectionIdBytes, decodeElementContent } from './element-codec.js';

/** The bytes that one job may read from expanded collections, which bounds its memory use. */
const readBytesPerJobMax = 40 * MiB;
/** The estimated memory of one engine entry in addition to its bytes. */
const entryOverheadBytes = 100;
/** The number of entries read before yielding to the event loop. */
const entriesPerTick = 2000;

/** The engine snapshot and slot instance from which elements are read. */
export interface ElementSource {
  readonly view: EngineSnapshot;
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  readonly slotInstance: SlotInstance;
  /** Schedules `run` after other pending work, to yield to the event loop. */
  readonly atEndOfTick: (run: () => void) => void;
}

/** Accounts for a job's element reads: enforces the byte limit and yields to the event loop. */
export class ElementReader {
  readonly source: ElementSource;
  private currentJobBytes = 0;
  private entriesSinceYield = 0;
  private earlierJobsBytes = 0;

  constructor(source: ElementSource) {
    this.source = source;
  }

  /** Starts the accounting for the next job. */
  beginJob(): void {
    this.earlierJobsBytes += this.currentJobBytes;
    this.currentJobBytes = 0;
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
    this.entriesSinceYield += entries;
  }

  /** Charges a read to the job's budget. Throws KvError if the budget is exceeded. */
  chargeRead(entries: number, bytes: number): void {
    this.countSkipped(entries);
    this.currentJobBytes += bytes + entries * entryOverheadBytes;
    if (this.currentJobBytes > readBytesPerJobMax)
      throw new KvError(
        `the elements that are read together have more than ${readBytesPerJobMax} bytes: read fewer at once, for example with SCAN`,
        { code: 'KV_TOO_LARGE', outcome: 'notApplied', limit: readBytesPerJobMax },
      );
  }

  yieldIfDue(): Promise<void> | undefined {
    if (this.entriesSinceYield < entriesPerTick) return undefined;
    this.entriesSinceYield = 0;
    return new Promise<void>((resolve) => {
      this.source.atEndOfTick(resolve);
    });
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
}

export class StoredElements {
  readonly collectionId: Buffer;
  private readonly reader: ElementReader;

  constructor(reader: ElementReader, collectionId: Buffer) {
    this.reader = reader;
    this.collectionId = collectionId;
  }

  /** Returns a promise that yields to the event loop if many entries were read, else undefined. */
  yieldIfDue(): Promise<void> | undefined {
    return this.reader.yieldIfDue();
  }

  /** Reads one element. A caller that reads many must await `yieldIfDue` before each. */
  get(id: ElementId): Buffer | undefined {
    const { view, prefix, slotInstance } = this.reader.source;
    const stored = view.get(
      slotKey(prefix, slotInstance, KeyKind.element, Buffer.concat([this.collectionId, id])),
    );
    this.reader.chargeRead(1, stored?.byteLength ?? 0);
    return stored && toBuffer(decodeElementContent(stored));
  }

  /**
   * Reads the first page of a range in id order, or with `reverse` the last. Empty if none remain.
   */
  async page(range: ElementRange): Promise<readonly StoredElement[]> {
    await this.yieldIfDue();
    return this.read(KeyKind.element, range);
  }

  /**
   * Reads a page of the score index, whose ids are an 8-byte sortable score followed by the member.
   * Many entries are only skipped, so the caller reports those it keeps with `chargeRetained`. A
   * caller that reads many pages must await `yieldIfDue` before each.
   */
  readScorePage(range: ElementRange): readonly StoredElement[] {
    return this.read(KeyKind.score, range);
  }

  /** Charges score index bytes that stay in memory. Throws KvError if the budget is exceeded. */
  chargeRetained(bytes: number): void {
    this.reader.chargeRead(0, bytes);
  }

  private read(
    kind: typeof KeyKind.element | typeof KeyKind.score,
    { from, to, reverse = false, lengthMax }: ElementRange,
  ): readonly StoredElement[] {
    const { view, prefix, slotInstance } = this.reader.source;
    const prefixRange = (id: Uint8Array): ReturnType<typeof kindRange> =>
      kindRange(prefix, slotInstance, kind, Buffer.concat([this.collectionId, id]));
    const all = prefixRange(new Uint8Array());
    const start = from === undefined ? all.start : prefixRange(from).start;
    const end = to === undefined ? all.end : prefixRange(to).start;
    if (Buffer.compare(start, end) >= 0) return [];
    const found = view.page({ start, end, reverse, lengthMax });
    let bytes = 0;
    const elements = found.map(({ key, value }) => {
      bytes += key.byteLength + value.byteLength;
      const id =
        extractKeySuffix(key, all.start) ?? decodeSlotKey(key).userKey.subarray(collectionIdBytes);
      const content = kind === KeyKind.score ? noBytes : toBuffer(decodeElementContent(value));
      return { id: toBuffer(id), content };
    });
    if (kind === KeyKind.score) this.reader.countSkipped(found.length);
    else this.reader.chargeRead(found.length, bytes);
    return elements;
  }
}

const noBytes = Buffer.alloc(0);

function toBuffer(bytes: Uint8Array): Buffer {
  if (Buffer.isBuffer(bytes)) return bytes;
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
