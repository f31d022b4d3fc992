/** Reads all records of one collection, and collects the inconsistencies that the check of its type finds. */
import { crc32 } from 'node:zlib';
import { describeWrongCount } from '../values/damage.js';
import { successorId } from '../values/element-codec.js';
import { pageLength } from '../values/pages.js';
import type { ElementRange, StoredElement, StoredElements } from '../values/stored-elements.js';

/** An inspection reports at most this many contradictions of one collection. */
const contradictionsMax = 10;
/** A collection counts as unrepairable if its repair would have to overwrite more records than this. */
const correctedRecordsMax = 1000;

type IdRange = Pick<ElementRange, 'from' | 'to'>;

/** An order-independent checksum of ids, with which two sets of any size are compared in constant memory. */
export class IdDigest {
  private count = 0;
  private sum = 0;

  add(id: Uint8Array): void {
    this.count++;
    this.sum = (this.sum + crc32(id)) >>> 0;
  }

  equals(other: IdDigest): boolean {
    return this.count === other.count && this.sum === other.sum;
  }
}

export class Inspection {
  readonly contradictions: string[] = [];
  /** The number of elements, entries or chunks that the metadata counts, but whose records are gone. */
  lostCount = 0;
  /** The number of stored members of a sorted set that lie outside its score bounds. */
  hiddenCount = 0;
  /** False if no metadata would fit the records, because they also contradict each other. */
  isRepairable = true;
  /** The groups and consumers of a stream whose records a repair must overwrite. */
  readonly correctedRecords: StoredElement[] = [];
  private readonly elements: StoredElements;
  private readonly onRead: (records: number) => void;

  /** `onRead` is called after each page, with the number of its records. */
  constructor(elements: StoredElements, onRead: (records: number) => void) {
    this.elements = elements;
    this.onRead = onRead;
  }

  /** Yields the pages of a range of element records. */
  readRecords(range: IdRange = {}): AsyncGenerator<readonly StoredElement[]> {
    return this.readPages(range, (page) => this.elements.skimPage(page));
  }

  /** Reports unrepairable damage unless the score index has exactly the ids in `expected`. */
  async compareScoreIndex(expected: IdDigest): Promise<void> {
    const found = new IdDigest();
    const readPage = async (page: ElementRange): Promise<readonly StoredElement[]> => {
      await this.elements.prepareScorePage(page);
      return this.elements.readScorePage(page);
    };
    for await (const page of this.readPages({}, readPage)) for (const { id } of page) found.add(id);
    if (!found.equals(expected)) this.reportUnrepairable('its index does not match its records');
  }

  private async *readPages(
    range: IdRange,
    readPage: (page: ElementRange) => Promise<readonly StoredElement[]>,
  ): AsyncGenerator<readonly StoredElement[]> {
    for (let { from } = range; ;) {
      this.elements.countSkipped(1);
      const page = await readPage({ from, to: range.to, lengthMax: pageLength });
      const last = page.at(-1);
      if (last === undefined) return;
      this.onRead(page.length);
      yield page;
      from = successorId(last.id);
    }
  }

  report(contradiction: string): void {
    if (this.contradictions.length < contradictionsMax) this.contradictions.push(contradiction);
  }

  reportUnrepairable(contradiction: string): void {
    this.isRepairable = false;
    this.report(contradiction);
  }

  /** Reports a count that differs from what the records hold, and returns whether it is right. */
  compareCount(things: string, counted: number, found: number): boolean {
    if (counted !== found) this.report(describeWrongCount(things, counted, found));
    return counted === found;
  }

  correctRecord(id: Buffer, content: Buffer): void {
    if (this.correctedRecords.length >= correctedRecordsMax) this.isRepairable = false;
    else this.correctedRecords.push({ id: Buffer.from(id), content });
  }
}
