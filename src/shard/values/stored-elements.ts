/**
 * The elements of a collection that have records of their own, as they were when the work on them began. What the work
 * changes stays in the collection object until it is logged.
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

/** All that a piece of work may read of such collections: more would fill the memory. */
const bytesMax = 40 * MiB;
/** Memory of a pair beside its bytes. */
const entryOverheadBytes = 100;
/** Then others get their turn. */
const entriesPerTick = 2000;

/** Where the elements of one slot are read. */
export interface ElementSource {
  readonly view: EngineSnapshot;
  readonly prefix: Uint8Array;
  readonly slotInstance: SlotInstance;
  /** Others get their turn first. */
  readonly atEndOfTick: (run: () => void) => void;
}

/** What one piece of work reads of them. */
export class ElementReader {
  readonly source: ElementSource;
  private bytes = 0;
  private entries = 0;
  private bytesBefore = 0;

  constructor(source: ElementSource) {
    this.source = source;
  }

  /** Another piece of work reads from here on. */
  beginJob(): void {
    this.bytesBefore += this.bytes;
    this.bytes = 0;
  }

  /** All work together has read as much as one piece may: it keeps its results until the log has them. */
  get isExhausted(): boolean {
    return this.bytesBefore + this.bytes > bytesMax;
  }

  /** Pairs that are only passed over. */
  countSkipped(entries: number): void {
    this.entries += entries;
  }

  /** Throws KvError when the work reads too much. */
  chargeRead(entries: number, bytes: number): void {
    this.countSkipped(entries);
    this.bytes += bytes + entries * entryOverheadBytes;
    if (this.bytes > bytesMax)
      throw new KvError(
        `the elements that are read together have more than ${bytesMax} bytes: read fewer at once, for example with SCAN`,
        { code: 'KV_TOO_LARGE', outcome: 'notApplied', limit: bytesMax },
      );
  }

  yieldIfDue(): Promise<void> | undefined {
    if (this.entries < entriesPerTick) return undefined;
    this.entries = 0;
    return new Promise<void>((resolve) => {
      this.source.atEndOfTick(resolve);
    });
  }
}

/** Names an element inside its collection: its key behind the birth, as element-codec.ts says. */
export type ElementId = Buffer;

export interface StoredElement {
  readonly id: ElementId;
  /** Empty for an entry of the score index. */
  readonly content: Buffer;
}

export interface ElementRange {
  /** Included; undefined: from the first one on. */
  readonly from?: ElementId | undefined;
  /** Excluded; undefined: up to the last one. */
  readonly to?: ElementId | undefined;
  readonly reverse?: boolean;
  readonly lengthMax: number;
}

export class StoredElements {
  readonly collectionId: Buffer;
  private readonly reader: ElementReader;

  constructor(reader: ElementReader, collectionId: Buffer) {
    this.reader = reader;
    this.collectionId = collectionId;
  }

  /** Resolves when others had their turn; undefined: it is not theirs yet. */
  yieldIfDue(): Promise<void> | undefined {
    return this.reader.yieldIfDue();
  }

  /** Who reads many elements waits for `turn` before each. */
  get(id: ElementId): Buffer | undefined {
    const { view, prefix, slotInstance: place } = this.reader.source;
    const stored = view.get(
      slotKey(prefix, place, KeyKind.element, Buffer.concat([this.collectionId, id])),
    );
    this.reader.chargeRead(1, stored?.byteLength ?? 0);
    return stored && toBuffer(decodeElementContent(stored));
  }

  /** The first elements of a range in the order of their ids, with `reverse` the last ones. Empty: there are none. */
  async page(range: ElementRange): Promise<readonly StoredElement[]> {
    await this.yieldIfDue();
    return this.read(KeyKind.element, range);
  }

  /**
   * The same of the score index: here ids are the score in 8 sortable bytes, then the member. Many are only passed over,
   * so the caller says what it keeps. A caller that reads many waits for `turn` before each page.
   */
  readScorePage(range: ElementRange): readonly StoredElement[] {
    return this.read(KeyKind.score, range);
  }

  /** Counts bytes of the score index that stay in memory. Throws KvError when the work reads too much. */
  chargeRetained(bytes: number): void {
    this.reader.chargeRead(0, bytes);
  }

  private read(
    kind: typeof KeyKind.element | typeof KeyKind.score,
    { from, to, reverse = false, lengthMax }: ElementRange,
  ): readonly StoredElement[] {
    const { view, prefix, slotInstance: place } = this.reader.source;
    const prefixRange = (id: Uint8Array): ReturnType<typeof kindRange> =>
      kindRange(prefix, place, kind, Buffer.concat([this.collectionId, id]));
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
