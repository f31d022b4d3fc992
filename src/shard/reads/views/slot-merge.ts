/**
 * Reads a view in key order with a k-way merge of its slots, which costs a seek in each of them. It
 * serves the intervals within one hash tag, and all others while the key index is incomplete.
 */
import { instanceRange, type EngineSnapshot } from '../../../../storage/index.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import { MiB } from '../../../runtime/bytes.js';
import type { Pause } from '../../../runtime/time-slice.js';
import {
  findCommonPrefix,
  findIntervalSlot,
  prefixInterval,
  type KeyInterval,
} from '../../../slots/key-interval.js';
import type { Slot } from '../../../slots/slot.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { allSlotsFilter, type SlotFilter } from '../../apply/state/prefix-bitmaps.js';
import type { ReadGate } from '../read-gate.js';
import { MergeHeap } from './merge-heap.js';
import { readsPerPrefetch, type RecordSource, type ViewRecord } from './record-source.js';
import { SlotCursor, type ViewSlot } from './slot-cursor.js';
import { getSlotTime } from './slot-times.js';

/** The cursors of a view share this much buffer memory, but each gets at least the minimum. */
const bufferBytes = MiB;
const cursorBufferBytesMin = 512;

export interface SlotMergeOptions {
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly pause: Pause;
  readonly range: KeyInterval;
  readonly reverse: boolean;
  /** The reader expects to need at most this many records. It may still read more. */
  readonly limit: number;
  /** The slots that the view owns. */
  readonly spans: readonly SlotSpan[];
}

export class SlotMerge implements RecordSource {
  private readonly options: SlotMergeOptions;
  private readonly filter: SlotFilter;
  /** These slots may have keys in the interval, and have no cursor yet. */
  private readonly slots: ViewSlot[] = [];
  private readonly snapshot: EngineSnapshot | undefined;
  private readonly heap: MergeHeap<SlotCursor>;
  private readonly cursorBufferBytes: number;
  private readonly loadCount: number;
  /**
   * The cursor that has just returned the last record of its page. Its next page is read only when
   * another record is needed, because that read may have to skip many tombstones.
   */
  private drainedCursor: SlotCursor | undefined;

  /** Captures the replica's state, so it must be called between two apply batches. */
  constructor(options: SlotMergeOptions) {
    const { machine, range, reverse, spans } = options;
    const { slots } = this;
    this.options = options;
    this.filter = openFilter(machine, range);
    for (const { first, last } of spans)
      for (let slot = first as Slot; slot <= last; slot++) {
        if (!this.filter.mayMatch(slot)) continue;
        const { keys, instance, change, pins } = machine.live.slotState(slot);
        if (keys === 0) continue;
        const logTimeMs = getSlotTime(machine, slot);
        // Keys move into a pin without a new change number, so a slot with pins gets -1, which
        // makes `wasFoundEmpty` treat it as changed.
        slots.push({ slot, instance, logTimeMs, change: pins.length > 0 ? -1 : change });
      }
    this.loadCount = machine.loadCount;
    this.snapshot = openSnapshot(options, slots);
    this.heap = new MergeHeap(reverse);
    this.cursorBufferBytes = Math.max(cursorBufferBytesMin, bufferBytes / slots.length);
  }

  get isExhausted(): boolean {
    return this.slots.length === 0 && this.heap.isEmpty && this.drainedCursor === undefined;
  }

  advance(): Awaitable<ViewRecord | undefined> {
    // No key can be returned before the first key of every slot is known.
    if (this.slots.length > 0)
      return this.addCursors(this.slots.splice(-readsPerPrefetch)).then(() => undefined);
    const { drainedCursor } = this;
    return drainedCursor === undefined ? this.takeRecord() : this.refillAndTake(drainedCursor);
  }

  private async refillAndTake(cursor: SlotCursor): Promise<ViewRecord | undefined> {
    await this.prefetch(cursor);
    await cursor.readPage();
    this.enqueue(cursor);
    this.drainedCursor = undefined;
    return this.takeRecord();
  }

  private takeRecord(): ViewRecord | undefined {
    const cursor = this.heap.pop();
    const { snapshot } = this;
    if (cursor === undefined || snapshot === undefined) return undefined;
    const { key, stored } = cursor.take();
    if (cursor.needsPage) this.drainedCursor = cursor;
    else this.enqueue(cursor);
    return { key, stored, logTimeMs: cursor.slot.logTimeMs, snapshot, slotInstance: cursor.slot };
  }

  close(): void {
    this.snapshot?.close();
  }

  private async addCursors(slots: readonly ViewSlot[]): Promise<void> {
    const { snapshot, cursorBufferBytes: bufferBytesMax } = this;
    if (snapshot === undefined) return;
    const { machine, range, reverse, limit, pause } = this.options;
    const source = { snapshot, prefix: machine.prefix, range, reverse, limit, bufferBytesMax };
    const cursors = slots.map((slot) => new SlotCursor(source, slot));
    await Promise.all(cursors.flatMap((cursor) => this.prefetch(cursor) ?? []));
    for (const cursor of cursors) {
      if (this.wasFoundEmpty(cursor.slot)) continue;
      // Only a real promise is awaited. Otherwise concurrent readers would run here, and repeat the seek
      // before the slot is marked as empty.
      const reading = cursor.readPage();
      if (reading instanceof Promise) await reading;
      if (!this.enqueue(cursor)) this.filter.markEmpty(cursor.slot.slot);
      await pause();
    }
  }

  /**
   * Returns true if another reader has found no key with the prefix in the slot, and the slot has
   * not changed since this view was opened. Concurrent readers of a new prefix, as after a
   * failover, thus avoid repeating each other's seeks.
   */
  private wasFoundEmpty({ slot, change }: ViewSlot): boolean {
    const { machine, gate } = this.options;
    if (this.filter.mayMatch(slot) || machine.getNewestChangeNumber(slot) !== change) return false;
    return !machine.isFlushing && !gate.wasStateReplacedSince(this.loadCount);
  }

  private prefetch(cursor: SlotCursor): Promise<void> | undefined {
    return this.options.machine.engine.prefetchPage?.(() => cursor.locatePage());
  }

  /** Adds the cursor to the heap, and returns false if it has no more keys. */
  private enqueue(cursor: SlotCursor): boolean {
    const key = cursor.peek();
    if (key !== undefined) this.heap.push(cursor, key);
    return key !== undefined;
  }
}

/**
 * Opens a snapshot that covers the slots. For a single slot it covers only that slot, so that it does
 * not slow down writes to others.
 */
function openSnapshot(
  { machine, reverse }: SlotMergeOptions,
  [first, second]: readonly ViewSlot[],
): EngineSnapshot | undefined {
  if (first === undefined) return undefined;
  const range = second === undefined ? instanceRange(machine.prefix, first) : machine.range;
  return machine.engine.openSnapshot(range, { isLongLived: true, isForwardOnly: !reverse });
}

function openFilter(machine: ShardMachine, range: KeyInterval): SlotFilter {
  if (findIntervalSlot(range) !== undefined) return allSlotsFilter;
  const prefix = findCommonPrefix(range);
  const filter = machine.prefixBitmaps.openFilter(prefix);
  const { start, end } = prefixInterval(prefix);
  const isWholePrefix = start.length === range.start.length && !Buffer.compare(end, range.end);
  // A read of only a part of the prefix must not mark a slot as empty, because the slot may have
  // keys in the rest of the prefix.
  return isWholePrefix ? filter : { ...filter, markEmpty: () => undefined };
}
