/** Reads the entries of a complete key index page by page, as they were when the reader was opened. */
import {
  decodeIndexEntry,
  getNextKey,
  isLastPage,
  keyIndexRange,
  readPageInSteps,
  type Engine,
  type EngineSnapshot,
  type IndexEntry,
  type KeyRange,
} from '../../../storage/index.js';
import type { Pause } from '../../runtime/time-slice.js';
import { prefixInterval, type KeyInterval } from '../../slots/key-interval.js';
import type { ShardMachine } from '../apply/shard-machine.js';

/** The first page is short, because many readers want only a few keys. */
const pageLengthMin = 16;
/** Pages double in length up to this limit. */
const pageLengthMax = 256;
/**
 * `findSlotsOfPrefix` gives up after this many index entries. A prefix with more keys is likely to
 * be in most slots, so a scan could skip few of them.
 */
export const prefixEntriesMax = 8192;

export class IndexReader {
  isExhausted = false;
  private readonly engine: Engine;
  private readonly snapshot: EngineSnapshot;
  private readonly reverse: boolean;
  private unread: KeyRange;
  private pageLength: number;

  /** The first page has at most `limit` entries. */
  constructor(
    { engine, keyIndex }: ShardMachine,
    interval: KeyInterval,
    reverse: boolean,
    limit = Infinity,
  ) {
    this.pageLength = Math.min(pageLengthMin, limit);
    this.engine = engine;
    this.reverse = reverse;
    this.unread = keyIndexRange(keyIndex.prefix, interval);
    this.snapshot = engine.openSnapshot(this.unread, {
      isLongLived: true,
      isForwardOnly: !reverse,
    });
  }

  /** Returns the next entries, of which some may be stale. */
  async readPage(): Promise<readonly IndexEntry[]> {
    const { reverse, unread, pageLength: lengthMax } = this;
    const page = { ...unread, reverse, lengthMax, mayOmitValues: true };
    await this.engine.prefetchPage?.(() => page);
    const pairs = await readPageInSteps(this.snapshot, page);
    this.isExhausted = isLastPage(this.snapshot, pairs, lengthMax);
    const last = pairs.at(-1)?.key;
    if (last !== undefined)
      this.unread = reverse ? { ...unread, end: last } : { ...unread, start: getNextKey(last) };
    if (this.isExhausted) this.close();
    else this.snapshot.narrow?.(this.unread);
    this.pageLength = Math.min(2 * lengthMax, pageLengthMax);
    return pairs.map(({ key }) => decodeIndexEntry(key));
  }

  close(): void {
    this.snapshot.close();
  }
}

/** Returns the slots that have entries with a prefix, or undefined if the prefix has too many entries. */
export async function findSlotsOfPrefix(
  machine: ShardMachine,
  prefix: Uint8Array,
  pause: Pause,
): Promise<ReadonlySet<number> | undefined> {
  const reader = new IndexReader(machine, prefixInterval(prefix), false);
  const slots = new Set<number>();
  try {
    for (let entries = 0; !reader.isExhausted; await pause()) {
      if (entries >= prefixEntriesMax) return undefined;
      const page = await reader.readPage();
      for (const { slot } of page) slots.add(slot);
      entries += page.length;
    }
    return slots;
  } finally {
    reader.close();
  }
}
