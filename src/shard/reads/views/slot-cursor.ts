/**
 * Reads the keys of one slot in order from an engine snapshot. A view has a cursor for each of up to
 * 16,384 slots, so a cursor buffers only `bufferBytesMax`. It drops a larger value, and reads it
 * again when its key is due.
 */
import {
  decodeSlotKey,
  isLastPage,
  KeyKind,
  kindRange,
  readPageInSteps,
  slotKey,
  type EngineSnapshot,
  type Pair,
  type SlotInstance,
  type SnapshotPageOptions,
} from '../../../../storage/index.js';
import { resumeInterval, type KeyInterval } from '../../../slots/key-interval.js';
import type { Slot } from '../../../slots/slot.js';
import { mapAwaitable, type Awaitable } from '../../../runtime/awaitable.js';

/** The memory that a buffered record takes besides its key and value. */
const recordOverheadBytes = 100;
/** The first page asks for two records, so that one seek suffices to exhaust a slot that has a single record. */
const firstPageLength = 2;
const pageLengthMax = 512;

/** The state that the cursors of one view share. */
export interface CursorSource {
  readonly snapshot: EngineSnapshot;
  /** The prefix of all engine keys of the replica. */
  readonly prefix: Uint8Array;
  readonly range: KeyInterval;
  readonly reverse: boolean;
  /** The first page has at most this many records. */
  readonly limit: number;
  readonly bufferBytesMax: number;
}

export interface ViewSlot extends SlotInstance {
  readonly slot: Slot;
  /** The log time by which the slot's keys are judged as expired. */
  readonly logTimeMs: number;
  /** The slot's change number in the view, or -1 if its keys can change without it. */
  readonly change: number;
}

interface BufferedRecord {
  readonly key: Uint8Array;
  readonly stored: Uint8Array | undefined;
}

export class SlotCursor {
  readonly slot: ViewSlot;
  private readonly source: CursorSource;
  /** The next record is the last element. */
  private readonly buffer: BufferedRecord[] = [];
  private lastKey: Uint8Array | undefined;
  private isExhausted = false;
  private pageLength: number;

  constructor(source: CursorSource, slot: ViewSlot) {
    this.source = source;
    this.slot = slot;
    this.pageLength = Math.min(firstPageLength, source.limit);
  }

  get needsPage(): boolean {
    return this.buffer.length === 0 && !this.isExhausted;
  }

  /** Returns the next key, or undefined at the end. If `needsPage` is true, call `readPage` first. */
  peek(): Uint8Array | undefined {
    return this.buffer.at(-1)?.key;
  }

  /** Consumes the record whose key `peek` has returned. */
  take(): { readonly key: Uint8Array; readonly stored: Uint8Array | undefined } {
    const record = this.buffer.pop();
    if (record === undefined) throw new Error('a cursor was read beyond its last key');
    const { key, stored } = record;
    const { snapshot, prefix } = this.source;
    this.lastKey = key;
    return { key, stored: stored ?? snapshot.get(slotKey(prefix, this.slot, KeyKind.value, key)) };
  }

  locatePage(): SnapshotPageOptions {
    const { prefix, range, reverse } = this.source;
    const { start, end } = this.lastKey ? resumeInterval(range, this.lastKey, reverse) : range;
    // These bounds lack a key's terminator, so they sort just before the key's record.
    const upper = kindRange(prefix, this.slot, KeyKind.value, end);
    return {
      start: kindRange(prefix, this.slot, KeyKind.value, start).start,
      end: end.length === 0 ? upper.end : upper.start,
      reverse,
      lengthMax: this.pageLength,
    };
  }

  /**
   * Reads the next page. Returns a promise only if it has to skip so many tombstones that it yields to
   * the event loop.
   */
  readPage(): Awaitable<void> {
    const { snapshot } = this.source;
    const options = this.locatePage();
    const pairs =
      Buffer.compare(options.start, options.end) < 0 ? readPageInSteps(snapshot, options) : [];
    return mapAwaitable(pairs, (page) => this.bufferPage(page));
  }

  private bufferPage(pairs: readonly Pair[]): void {
    const { snapshot, bufferBytesMax } = this.source;
    let bytes = 0;
    for (const { key, value } of pairs) {
      bytes += key.length + value.length + recordOverheadBytes;
      const fits = bytes <= bufferBytesMax;
      if (fits || this.buffer.length === 0)
        this.buffer.push({ key: decodeSlotKey(key).userKey, stored: fits ? value : undefined });
    }
    this.buffer.reverse();
    const hasKeptAll = this.buffer.length === pairs.length;
    this.isExhausted = hasKeptAll && isLastPage(snapshot, pairs, this.pageLength);
    const fitting = Math.floor((bufferBytesMax * pairs.length) / Math.max(1, bytes));
    this.pageLength = Math.max(1, Math.min(4 * this.pageLength, fitting, pageLengthMax));
  }
}
