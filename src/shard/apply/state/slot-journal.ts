/**
 * Persists slot states in a log-structured journal. Each slot has its own state record, but writing
 * it costs as much as writing a value. So a command that changes, for example, 100 slots appends
 * one journal record with all 100 states instead.
 *
 * A slot's current state is its newest state in the journal, or else its own record. Compaction
 * drops the oldest journal record and writes the states that are still current to their own
 * records. The outcome depends only on the commands, not on their batching, so all replicas store
 * the same bytes.
 *
 *   journal record = version u8, then for each state: slot u16, state as in slot-state.ts
 */
import { stateMachineKey, type Engine, type EngineBatch } from '../../../../storage/index.js';
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import { toSlotOrPin, type Slot } from '../../../slots/slot.js';
import type { SlotStates } from '../../migration/slot-lookup.js';
import {
  decodeSlotState,
  encodeSlotState,
  readSlotState,
  writeSlotState,
  type SlotState,
} from '../../migration/slot-state.js';
import { readMachineRecords } from '../codecs/machine-records.js';
import { SlotTable } from '../../../slots/slot-table.js';
import {
  journaledSlotsMin,
  journalStatesPerSlot,
  journalRecordsMax,
  journalBytesMax,
} from '../fixed-limits.js';

const formatVersion = 1;
/**
 * Slot states are never deleted, so their keys lie outside the slots' data ranges, which may
 * be cleared.
 */
const slotKeyPrefix = 'slot/';
/** The keys of journal records have this prefix, followed by the record's number. */
const journalKeyPrefix = 'journal/';

/** The usual encoded size of a state, including its slot number. */
const typicalStateBytes = 62;

interface JournalRecord {
  /** The record's sequence number in the journal. */
  readonly number: number;
  readonly slots: readonly Slot[];
  /** The encoded size of the record. */
  readonly bytes: number;
}

/** The slot states immediately after one command of a batch. */
interface StatesAfterCommand extends Pick<SlotStates, 'slotState'> {
  readonly hasSlotJournal: boolean;
}

export class SlotJournal {
  private readonly prefix: Uint8Array;
  /** The journal's records, oldest first. */
  private readonly records: JournalRecord[] = [];
  /** Maps each slot to the number of the journal record that holds its newest state. */
  private readonly newestRecordBySlot = new SlotTable<number>();
  /** The per-slot records to write at the end of the current batch. */
  private pendingSlotRecords = new Map<Slot, Uint8Array>();
  private stateCount = 0;
  private totalBytes = 0;

  constructor(prefix: Uint8Array) {
    this.prefix = prefix;
  }

  /** Reads all stored slot states. Must be called on a newly constructed journal. */
  async load(engine: Engine, nextTick: () => Promise<void>): Promise<ReadonlyMap<Slot, SlotState>> {
    const states = new Map<Slot, SlotState>();
    await readMachineRecords(
      engine,
      stateMachineKey(this.prefix, slotKeyPrefix),
      nextTick,
      (slot, stored) => {
        states.set(toSlotOrPin(Number(slot)), decodeSlotState(stored));
      },
    );
    await readMachineRecords(
      engine,
      stateMachineKey(this.prefix, journalKeyPrefix),
      nextTick,
      (number, stored) => {
        this.append({
          number: Number(number),
          slots: readStates(stored, states),
          bytes: stored.length,
        });
      },
    );
    return states;
  }

  /** Stores the states of the slots that one command changed. */
  add(slots: readonly Slot[], end: StatesAfterCommand, batch: EngineBatch): void {
    const usesJournal = end.hasSlotJournal && slots.length >= journaledSlotsMin;
    if (!usesJournal && !slots.some((slot) => this.newestRecordBySlot.get(slot) !== undefined)) {
      for (const slot of slots)
        this.pendingSlotRecords.set(slot, encodeSlotState(end.slotState(slot)));
      return;
    }
    const number = (this.records.at(-1)?.number ?? 0) + 1;
    const stored = encodeStates(slots, end);
    batch.put(this.encodeJournalKey(number), stored);
    this.append({ number, slots, bytes: stored.length });
    // Compact incrementally, because writing back all slots at once would block the event loop.
    const bytesMin = this.totalBytes - 2 * stored.length;
    while (this.isOverLimit && this.totalBytes > bytesMin) this.compactOldest(end, batch);
  }

  /** Adds the pending per-slot records to `batch`. Called at the end of each batch. */
  writeTo(batch: EngineBatch): void {
    if (this.pendingSlotRecords.size === 0) return;
    for (const [slot, stored] of this.pendingSlotRecords)
      batch.put(stateMachineKey(this.prefix, `${slotKeyPrefix}${slot}`), stored);
    this.pendingSlotRecords = new Map();
  }

  private get isOverLimit(): boolean {
    return (
      this.stateCount > journalStatesPerSlot * this.newestRecordBySlot.size ||
      this.records.length > journalRecordsMax ||
      this.totalBytes > journalBytesMax
    );
  }

  private append(record: JournalRecord): void {
    this.records.push(record);
    this.stateCount += record.slots.length;
    this.totalBytes += record.bytes;
    for (const slot of record.slots) this.newestRecordBySlot.set(slot, record.number);
  }

  private compactOldest(end: StatesAfterCommand, batch: EngineBatch): void {
    const record = this.records.shift();
    if (record === undefined)
      throw new Error(`an empty slot journal counts ${this.stateCount} states`);
    this.stateCount -= record.slots.length;
    this.totalBytes -= record.bytes;
    batch.delete(this.encodeJournalKey(record.number));
    for (const slot of record.slots) {
      if (this.newestRecordBySlot.get(slot) !== record.number) continue;
      this.newestRecordBySlot.set(slot, undefined);
      this.pendingSlotRecords.set(slot, encodeSlotState(end.slotState(slot)));
    }
  }

  private encodeJournalKey(number: number): Uint8Array {
    return stateMachineKey(this.prefix, `${journalKeyPrefix}${String(number).padStart(16, '0')}`);
  }
}

function encodeStates(slots: readonly Slot[], end: StatesAfterCommand): Uint8Array {
  const writer = new ByteWriter(1 + slots.length * typicalStateBytes);
  writer.u8(formatVersion);
  for (const slot of slots) {
    writer.u16(slot);
    writeSlotState(writer, end.slotState(slot));
  }
  return writer.finish();
}

/** Decodes a journal record into `states` and returns the slots that it contains. */
function readStates(stored: Uint8Array, states: Map<Slot, SlotState>): readonly Slot[] {
  const reader = new ByteReader(stored);
  const found = reader.u8();
  if (found !== formatVersion)
    throw new RangeError(`slot journal of version ${found}, this program knows ${formatVersion}`);
  const slots: Slot[] = [];
  while (reader.remaining > 0) {
    const slot = toSlotOrPin(reader.u16());
    slots.push(slot);
    states.set(slot, readSlotState(reader));
  }
  return slots;
}
