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
  type SlotInstance,
} from '../../../../storage/index.js';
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

/** A lookup locates the value of an index entry, which has yet to be read. */
interface Lookup {
  readonly slot: Slot;
  readonly key: Uint8Array;
  readonly engineKey: Uint8Array;
  readonly slotInstance: SlotInstance;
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
  private lookups: readonly Lookup[] = [];
  /** `advance` reads the element of `lookups` at this position next. */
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
    return this.index.isExhausted && this.position === this.lookups.length;
  }

  async advance(): Promise<ViewRecord | undefined> {
    const lookup = this.lookups[this.position];
    if (lookup === undefined) {
      [this.lookups, this.position] = [await this.readLookups(), 0];
      return undefined;
    }
    if (this.position % readsPerPrefetch === 0) await this.prefetchValues();
    this.position++;
    const { slot, key, engineKey, slotInstance } = lookup;
    return {
      key,
      stored: this.values.get(engineKey),
      logTimeMs: this.getSlotTime(slot),
      snapshot: this.values,
      slotInstance,
    };
  }

  close(): void {
    this.index.close();
    this.values.close();
  }

  private async readLookups(): Promise<readonly Lookup[]> {
    const { machine, instances } = this.options;
    const lookups: Lookup[] = [];
    for (const entry of await this.index.readPage()) {
      const [slot, key] = [entry.slot as Slot, entry.userKey];
      if (instances.get(slot) !== entry.instance) continue;
      const engineKey = slotKey(machine.prefix, entry, KeyKind.value, key);
      lookups.push({ slot, key, engineKey, slotInstance: entry });
    }
    return lookups;
  }

  private async prefetchValues(): Promise<void> {
    const { engine } = this.options.machine;
    const next = this.lookups.slice(this.position, this.position + readsPerPrefetch);
    const prefetch = ({ engineKey: start }: Lookup): Promise<void> | undefined =>
      engine.prefetchPage?.(() => ({ start, end: getNextKey(start), lengthMax: 1 }));
    await Promise.all(next.flatMap((lookup) => prefetch(lookup) ?? []));
  }
}
