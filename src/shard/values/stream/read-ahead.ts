/**
 * Reads ahead for commands that remove the oldest records of a stream one by one, such as XACK and
 * XDEL. After each removal, they search for the next record. Without this cache, each search would
 * be a range read of the engine, which may wait for a reader thread or for another node.
 *
 * The pages come from the job's snapshot, so they never become stale.
 */
import { KiB } from '../../../runtime/bytes.js';
import type { StoredElement, StoredElements } from '../stored-elements.js';
import type { KeyRange } from './stream-codec.js';

/** The entries, the pending entries of a group and those of each consumer all need their own page. */
const cachedPagesMax = 8;
/** Pages grow by one record at a time, up to this length. */
const pageLengthMax = 32;
/**
 * If one read-ahead returns more bytes than this, the records are large, and the next one fetches a
 * single record.
 */
const cachedPageBytesMax = 32 * KiB;

/** Holds every stored record from the key `from` through the last of `records`. */
interface CachedPage {
  readonly from: Buffer;
  readonly records: readonly StoredElement[];
}

export class ReadAhead {
  private readonly pages: CachedPage[] = [];
  /** Pages grow with each read, so that a command with a single id reads little that it does not need. */
  private pageLength = 1;

  /** Returns the first stored records of a range, or undefined if no cached page covers its start. */
  findPage({ from, to }: KeyRange): readonly StoredElement[] | undefined {
    const page = this.pages.find(
      (each) => each.from.compare(from) <= 0 && (each.records.at(-1)?.id.compare(from) ?? -1) >= 0,
    );
    return page?.records.filter(({ id }) => id.compare(from) >= 0 && id.compare(to) < 0);
  }

  /** Reads the first stored records of a range, and caches them unless they are large. */
  async readPage(
    stored: StoredElements,
    { from, to }: KeyRange,
    lengthMin: number,
  ): Promise<readonly StoredElement[]> {
    const lengthMax = Math.max(lengthMin, this.pageLength);
    const records = await stored.skimPage({ from, to, lengthMax });
    const bytes = records.reduce((sum, { content }) => sum + content.length, 0);
    const isSmall = bytes <= cachedPageBytesMax;
    this.pageLength = isSmall ? Math.min(this.pageLength + 1, pageLengthMax) : 1;
    if (isSmall && this.pages.unshift({ from, records }) > cachedPagesMax) this.pages.pop();
    return records;
  }
}
