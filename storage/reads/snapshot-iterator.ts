/**
 * An iterator that reads the pages of an engine snapshot. The RocksDB engine uses it for a range with
 * tombstones, because a native iterator would skip them all in one synchronous call.
 */
import { noBytes } from '../buffers.js';
import {
  EngineClosed,
  isLastPage,
  readPageInSteps,
  type EngineIterator,
  type EngineSnapshot,
  type IterateOptions,
  type KeyRange,
  type Pair,
} from '../engine.js';
import { getNextKey } from '../keys.js';
import { getPageLength } from '../rocks-iterators.js';

export class SnapshotIterator implements EngineIterator {
  private readonly snapshot: EngineSnapshot;
  private readonly options: IterateOptions;
  /** The rest of the range, or undefined once the snapshot has returned its last page. */
  private unread: KeyRange | undefined;
  /** These pairs have been read, but did not fit into `pageBytesMax`. */
  private buffered: readonly Pair[] = [];
  private isClosed = false;

  constructor(snapshot: EngineSnapshot, options: IterateOptions) {
    this.snapshot = snapshot;
    this.options = options;
    this.unread = { start: options.start, end: options.end };
  }

  async next(): Promise<readonly Pair[]> {
    if (this.isClosed) throw new EngineClosed('the iterator is closed');
    const pairs = this.buffered.length > 0 ? this.buffered : await this.readPage();
    let [length, bytes] = [0, 0];
    for (const { key, value } of pairs) {
      length++;
      bytes += key.length + value.length;
      if (bytes > this.options.pageBytesMax) break;
    }
    this.buffered = pairs.slice(length);
    return pairs.slice(0, length);
  }

  close(): Promise<void> {
    this.isClosed = true;
    this.snapshot.close();
    return Promise.resolve();
  }

  private async readPage(): Promise<readonly Pair[]> {
    const { snapshot, unread } = this;
    if (unread === undefined) return [];
    const { reverse = false, keysOnly = false } = this.options;
    const lengthMax = getPageLength(this.options);
    const page = { ...unread, reverse, lengthMax, mayOmitValues: keysOnly };
    const pairs = await readPageInSteps(snapshot, page);
    const last = pairs.at(-1)?.key;
    if (last === undefined || isLastPage(snapshot, pairs, lengthMax)) {
      this.unread = undefined;
      snapshot.close();
    } else {
      this.unread = reverse ? { ...unread, end: last } : { ...unread, start: getNextKey(last) };
      snapshot.narrow?.(this.unread);
    }
    return keysOnly ? pairs.map(({ key }) => ({ key, value: noBytes })) : pairs;
  }
}
