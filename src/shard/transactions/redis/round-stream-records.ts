/**
 * Reads ahead in a stream that a round has reserved. Stream commands visit records in the order of
 * their ids, so one call fetches a window of them. For example, XACK of 100 ids needs four calls
 * instead of 300.
 */
import { prefixUpperBound } from '../../../../storage/index.js';
import { asBuffer, KiB, toMapKey } from '../../../runtime/bytes.js';
import { keySuccessor } from '../../../slots/pins.js';
import { isLastElementPage } from '../../values/page-end.js';
import {
  type ElementId,
  type ElementRange,
  type StoredElement,
} from '../../values/stored-elements.js';
import { findIdPrefix } from '../../values/stream/stream-codec.js';
import { RoundElements } from './round-elements.js';

/** One read-ahead (a window) fetches at most this many stream records. */
const windowLengthMax = 128;
/** One read-ahead fetches about this many bytes at most, estimated from the stream's average record size. */
const windowBytesMax = 32 * KiB;

/** All records from `from` up to, but not including, `to`. */
interface Window {
  readonly from: ElementId;
  readonly to: ElementId;
  readonly records: readonly StoredElement[];
}

export class RoundStreamRecords extends RoundElements {
  /** The latest window of the entries, and of each list of pending entries, by their prefix. */
  private readonly windows = new Map<string, Window>();

  override prepareGet(getId: () => ElementId): Promise<void> | undefined {
    const id = getId();
    const prefix = findIdPrefix(id);
    if (prefix === undefined) return super.prepareGet(getId);
    return this.findWindow(id) ? this.budget.yieldIfDue() : this.fetchWindow(prefix, id);
  }

  override get(id: ElementId): Buffer | undefined {
    const window = this.findWindow(id);
    if (window === undefined) return super.get(id);
    const content = window.records.find((record) => record.id.equals(id))?.content;
    this.chargeRetained(content?.length ?? 0, 1);
    return content;
  }

  override async skimPage(range: ElementRange): Promise<readonly StoredElement[]> {
    const { from, to, reverse, lengthMax } = range;
    const isShort = reverse !== true && lengthMax < windowLengthMax;
    if (!isShort || from === undefined || to === undefined || findIdPrefix(from) === undefined)
      return super.skimPage(range);
    await this.prepareGet(() => from);
    const { records = [], to: end = from } = this.findWindow(from) ?? {};
    const found = records.filter(({ id }) => id.compare(from) >= 0 && id.compare(to) < 0);
    this.budget.countSkipped(1);
    // An empty page means that no record remains, which is known only if the window reaches `to`.
    if (found.length === 0 && end.compare(to) < 0) return super.skimPage(range);
    return found.slice(0, lengthMax);
  }

  private findWindow(id: ElementId): Window | undefined {
    const prefix = findIdPrefix(id);
    const window = prefix && this.windows.get(toMapKey(prefix));
    return window && id.compare(window.from) >= 0 && id.compare(window.to) < 0 ? window : undefined;
  }

  /** A window stays within its prefix, because the next prefix may begin with many tombstones. */
  private async fetchWindow(prefix: Buffer, from: ElementId): Promise<void> {
    const end = asBuffer(prefixUpperBound(prefix));
    const lengthMax = this.countFitting(windowLengthMax, windowBytesMax);
    const records = await super.skimPage({ from, to: end, lengthMax });
    const last = isLastElementPage(this, records, lengthMax) ? undefined : records.at(-1);
    const to = last === undefined ? end : asBuffer(keySuccessor(last.id));
    this.windows.set(toMapKey(prefix), { from, to, records });
  }
}
