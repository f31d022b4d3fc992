/**
 * Reads a view in key order by the key index: it seeks once in the index, and then looks up the value
 * of each entry. It skips the entries of slots that the view does not own, such as a slot that is being
 * imported. Ownership, index and values are all those of the moment at which the view was opened.
 */
import {
  getNextKey,
  KeyKind,
  slotKey,
  slotRange,
  type EngineSnapshot,
  type IndexEntry,
} from '../../../../storage/index.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { KeyInterval } from '../../../slots/key-interval.js';
import type { Slot } from '../../../slots/slot.js';
import { iterateSlots, type SlotSpan } from '../../../slots/slot-spans.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { IndexReader } from '../index-reader.js';
import {
  noRecords,
  readsPerPrefetch,
  type RecordSource,
  type ViewRecord,
} from './record-source.js';
import { captureSlotTimes } from './slot-times.js';
import type { SlotSurvey } from './view-position.js';

export interface IndexCursorOptions {
  readonly machine: ShardMachine;
  readonly range: KeyInterval;
  readonly reverse: boolean;
  /** The reader expects to need at most this many records. It may still read more. */
  readonly limit: number;
  /** The slots that the view owns. */
  readonly spans: readonly SlotSpan[];
  readonly instances: SlotSurvey['instances'];
}

/** Opens a cursor on the replica's current state. It must be called between two apply batches. */
export function openIndexCursor(options: IndexCursorOptions): RecordSource {
  for (const slot of iterateSlots(options.spans))
    if (options.machine.live.slotState(slot).keys > 0) return new IndexCursor(options, slot);
  return noRecords;
}

class IndexCursor implements RecordSource {
  private readonly options: IndexCursorOptions;
  private readonly index: IndexReader;
  private readonly values: EngineSnapshot;
  private readonly getSlotTime: (slot: Slot) => number;
  /** The entries of the current index page that the view owns. */
  private entries: readonly IndexEntry[] = [];
  /** `advance` reads the element of `entries` at this position next. */
  private position = 0;

  constructor(options: IndexCursorOptions, firstSlotWithKeys: Slot) {
    const { machine, range, reverse, limit } = options;
    this.options = options;
    this.index = new IndexReader(machine, range, reverse, limit);
    // The snapshot leaves out the empty slots at the start, where RocksDB may have to skip many tombstones.
    const { start } = slotRange(machine.prefix, firstSlotWithKeys);
    this.values = machine.engine.openSnapshot({ ...machine.range, start }, { isForwardOnly: true });
    this.getSlotTime = captureSlotTimes(machine);
  }

  get isExhausted(): boolean {
    return this.index.isExhausted && this.position === this.entries.length;
  }

  advance(): Awaitable<ViewRecord | undefined> {
    const entry = this.entries[this.position];
    if (entry === undefined) return this.readEntries();
    const loading = this.position % readsPerPrefetch === 0 ? this.prefetchValues() : undefined;
    this.position++;
    return loading?.then(() => this.readRecord(entry)) ?? this.readRecord(entry);
  }

  close(): void {
    this.index.close();
    this.values.close();
  }

  private async readEntries(): Promise<undefined> {
    const { instances } = this.options;
    const page = await this.index.readPage();
    this.entries = page.filter(({ slot, instance }) => instances.get(slot as Slot) === instance);
    this.position = 0;
    return undefined;
  }

  private readRecord(entry: IndexEntry): ViewRecord {
    return {
      key: entry.userKey,
      stored: this.values.get(this.locateValue(entry)),
      logTimeMs: this.getSlotTime(entry.slot as Slot),
      snapshot: this.values,
      slotInstance: entry,
    };
  }

  private locateValue(entry: IndexEntry): Uint8Array {
    return slotKey(this.options.machine.prefix, entry, KeyKind.value, entry.userKey);
  }

  /** Returns a promise only if the disk is slow. */
  private prefetchValues(): Promise<unknown> | undefined {
    const { engine } = this.options.machine;
    const loading: Promise<void>[] = [];
    for (const entry of this.entries.slice(this.position, this.position + readsPerPrefetch)) {
      const prefetch = engine.prefetchPage?.(() => {
        const start = this.locateValue(entry);
        return { start, end: getNextKey(start), lengthMax: 1 };
      });
      if (prefetch !== undefined) loading.push(prefetch);
    }
    return loading.length === 0 ? undefined : Promise.all(loading);
  }
}
