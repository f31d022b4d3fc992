/**
 * The state that one batch of commands changes: slots, their records, log time. Readers see it only
 * when the batch is in the engine. All records of slots are written and removed through here, so that
 * what is kept beside them (counts, content sum, expiry index, change index) cannot be forgotten.
 */
import {
  instanceRange,
  KeyKind,
  kindRange,
  slotKey,
  slotRange,
  type EngineBatch,
  type KeyRange,
  type SlotInstance,
} from '../../../storage/index.js';
import { isPin } from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import type { SlotSpan } from '../../slots/slot-spans.js';
import type { DueRecord } from './command-codec.js';
import { addChecksum, computeRecordChecksum, subtractChecksum } from './content-checksum.js';
import { decodeElement, encodeScoreKey } from '../values/element-codec.js';
import { DueTimes, encodeExpiryKey } from './expiry-index.js';
import type { CachedRecord, Overlay, RecordId } from './overlay.js';
import type { RecentRemovals } from './recent-removals.js';
import { decodeValue } from './value-codec.js';
import { findSlotOfKey } from '../migration/slot-lookup.js';
import { encodeChangeKey, getChangeRange, type RecordKind } from '../migration/change-index.js';
import {
  absentSlotState,
  copySlotState,
  bootstrapSlotState,
  SlotOwnership,
  type MutableSlotState,
  type SlotMigration,
  type SlotState,
} from '../migration/slot-state.js';

/** What readers see of the shard as a whole. */
export interface ShardSummary {
  readonly logTimeMs: number;
  /** Keys stored, expired ones not yet removed included. */
  readonly keys: number;
  /** It has records that programs below cluster level 4 would take for litter: they must refuse it. */
  readonly hasLevel4Records: boolean;
  /** Slot states may go into the journal (slot-journal.ts). */
  readonly hasJournal: boolean;
}

export interface WorkingStateOptions {
  readonly prefix: Uint8Array;
  readonly overlay: Overlay;
  /** Takes the entries of indexes, which `apply` never reads. */
  readonly batch: EngineBatch;
  readonly summary: ShardSummary;
  readonly initialSlots: readonly SlotSpan[] | undefined;
  /** As it was before the batch; undefined: nothing was ever said of the slot. */
  readonly getStateBefore: (slot: Slot) => SlotState | undefined;
  /** Pins of a hash slot, as they were before the batch. */
  readonly getPinsBefore: (home: Slot) => readonly Slot[];
  readonly removals: Pick<RecentRemovals, 'add'>;
}

/** Where a record was found. Keys are told apart by identity: they belong to the command. */
interface RecentLookup extends SlotInstance {
  readonly key: Uint8Array;
  readonly record: CachedRecord;
}

const noBytes = Buffer.alloc(0);

export class WorkingState {
  readonly prefix: Uint8Array;
  logTimeMs: number;
  keys: number;
  hasLevel4Records: boolean;
  hasJournal: boolean;
  /** The slots the shard was born with; undefined: it is not born yet, and owns nothing. */
  initialSlots: readonly SlotSpan[] | undefined;
  /** Copies: no other code has them before the batch is written. */
  readonly changed = new Map<Slot, MutableSlotState>();
  /** Slots that the current command has edited. */
  private edited = new Set<Slot>();
  readonly dueTimes = new DueTimes();
  /** Slots whose data died in this batch. */
  private readonly droppedInstances: (SlotInstance & { readonly slot: Slot })[] = [];
  /** Indexes that did. */
  private readonly obsoleteRanges: KeyRange[] = [];
  private readonly overlay: Overlay;
  private readonly batch: EngineBatch;
  /** The slot that was edited last: a write asks for its state a dozen times. */
  private last: { readonly slot: Slot; readonly state: MutableSlotState } | undefined;
  private readonly recentLookups: Partial<Record<RecordKind, RecentLookup>> = {};
  private readonly getStateBefore: WorkingStateOptions['getStateBefore'];
  private readonly getPinsBefore: WorkingStateOptions['getPinsBefore'];
  private readonly removals: WorkingStateOptions['removals'];
  /** Pins of which nothing was said before the batch. */
  private readonly newPins: Slot[] = [];

  constructor(options: WorkingStateOptions) {
    const { prefix, overlay, summary, initialSlots, getStateBefore } = options;
    this.prefix = prefix;
    this.overlay = overlay;
    this.batch = options.batch;
    this.logTimeMs = summary.logTimeMs;
    this.keys = summary.keys;
    this.hasLevel4Records = summary.hasLevel4Records;
    this.hasJournal = summary.hasJournal;
    this.initialSlots = initialSlots;
    this.getStateBefore = getStateBefore;
    this.getPinsBefore = options.getPinsBefore;
    this.removals = options.removals;
  }

  // ---- slots

  slot(slot: Slot): SlotState {
    if (this.last?.slot === slot) return this.last.state;
    return (
      this.changed.get(slot) ??
      this.getStateBefore(slot) ??
      getInitialState(this.initialSlots, slot)
    );
  }

  slotState(slot: Slot): SlotState {
    return this.slot(slot);
  }

  listPins(home: Slot): readonly Slot[] {
    const known = this.getPinsBefore(home);
    if (this.newPins.length === 0) return known;
    const fresh = this.newPins.filter((slot) => {
      const [own] = this.slot(slot).pins;
      return own !== undefined && slotOf(own.key) === home && !known.includes(slot);
    });
    return [...known, ...fresh];
  }

  /** The hash slot of a key, or the pin that it belongs to. */
  findSlot(key: Uint8Array): Slot {
    return findSlotOfKey(this, key);
  }

  edit(slot: Slot): MutableSlotState {
    if (this.last?.slot === slot) return this.last.state;
    let state = this.changed.get(slot);
    if (state === undefined) {
      state = copySlotState(this.slot(slot));
      this.changed.set(slot, state);
      if (isPin(slot) && this.getStateBefore(slot) === undefined) this.newPins.push(slot);
    }
    this.edited.add(slot);
    this.last = { slot, state };
    return state;
  }

  /** Ends a command, and returns the slots that it has edited. */
  takeEdited(): readonly Slot[] {
    const slots = [...this.edited];
    this.edited = new Set();
    this.last = undefined;
    return slots;
  }

  getSlotInstance(slot: Slot): SlotInstance {
    return { slot, instance: this.slot(slot).instance };
  }

  /** The slot's next change number: every change to its data takes one (rule D20), before it is made. */
  nextChange(slot: Slot): number {
    return ++this.edit(slot).change;
  }

  /** The slot's data is dead: it is never read, and its instance number never comes back. */
  dropData(slot: Slot): void {
    const state = this.edit(slot);
    const { bytes, expiring, migration, change } = state;
    const indexed = migration !== undefined && (migration.hasTombstones || change > migration.from);
    // A slot that was never written has nothing to clear.
    if (bytes > 0 || expiring || indexed)
      this.droppedInstances.push({ slot, instance: state.instance });
    this.keys -= state.keys;
    Object.assign(state, { instance: 0, expiring: false, keys: 0, bytes: 0, checksum: 0 });
  }

  /** The change index of a migration that has ended. */
  dropChangeIndex(slot: Slot, { id, from }: SlotMigration): void {
    if (this.slot(slot).change > from)
      this.obsoleteRanges.push(getChangeRange(this.prefix, this.getSlotInstance(slot), id));
  }

  dropTombstones(slot: Slot): void {
    this.obsoleteRanges.push(kindRange(this.prefix, this.getSlotInstance(slot), KeyKind.tombstone));
  }

  /**
   * To be dropped when the batch is written and before the next one (D26). Dead instances are never
   * written again (D25); of slots that are not here now whatever lies there is dead, so neighbours go
   * as one range: a range costs the event loop 0.1 ms, and hundreds of slots leave together.
   */
  listRangesToClear(): readonly KeyRange[] {
    const ranges = [...this.obsoleteRanges];
    let span: { first: Slot; last: Slot } | undefined;
    const flushSpan = (): void => {
      if (span === undefined) return;
      const { start } = slotRange(this.prefix, span.first);
      ranges.push({ start, end: slotRange(this.prefix, span.last).end });
      span = undefined;
    };
    for (const getSlotInstance of this.droppedInstances.toSorted((a, b) => a.slot - b.slot)) {
      if (!this.isAbsent(getSlotInstance.slot))
        ranges.push(instanceRange(this.prefix, getSlotInstance));
      else if (span !== undefined && this.areAbsent(span.last, getSlotInstance.slot))
        span.last = getSlotInstance.slot;
      else {
        flushSpan();
        span = { first: getSlotInstance.slot, last: getSlotInstance.slot };
      }
    }
    flushSpan();
    return ranges;
  }

  private isAbsent(slot: Slot): boolean {
    return this.slot(slot).ownership === SlotOwnership.absent;
  }

  private areAbsent(first: Slot, last: Slot): boolean {
    for (let slot = first + 1; slot < last; slot++) if (!this.isAbsent(slot as Slot)) return false;
    return true;
  }

  // ---- records

  get(slot: Slot, kind: RecordKind, key: Uint8Array): Uint8Array | undefined {
    return this.find(slot, kind, key).value;
  }

  /** A write looks for its key and its session several times over: the last place of each is kept. */
  private find(slot: Slot, kind: RecordKind, key: Uint8Array): CachedRecord {
    const { instance } = this.slot(slot);
    const last = this.recentLookups[kind];
    const isSame = last?.key === key && last.slot === slot && last.instance === instance;
    if (isSame && last.record.isLoaded) return last.record;
    const record = this.overlay.find({ slot, instance, kind, key });
    this.recentLookups[kind] = { slot, instance, key, record };
    return record;
  }

  put(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): void {
    const record = this.find(slot, kind, key);
    this.subtractFromTotals(slot, kind, key, record);
    this.overlay.set(record, stored, this.addToTotals(slot, kind, key, stored));
    this.recordInChangeIndex(slot, kind, key);
  }

  /** A record that cannot be there yet, so it was not loaded. */
  add(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): void {
    this.addToTotals(slot, kind, key, stored);
    this.overlay.put({ slot, instance: this.slot(slot).instance, kind, key }, stored);
    this.recordInChangeIndex(slot, kind, key);
  }

  /** Returns the record's part of the content sum. */
  private addToTotals(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): number {
    const sum = computeRecordChecksum(kind, key, stored);
    const state = this.edit(slot);
    state.bytes += key.length + stored.length;
    state.checksum = addChecksum(state.checksum, sum);
    if (kind === KeyKind.value) {
      state.keys++;
      this.keys++;
    }
    const score = this.findScoreKey(slot, kind, key, stored);
    if (score !== undefined) this.batch.put(score, noBytes);
    return sum;
  }

  /** The place of a sorted set's member in the index of its scores. */
  private findScoreKey(
    slot: Slot,
    kind: RecordKind,
    key: Uint8Array,
    stored: Uint8Array,
  ): Uint8Array | undefined {
    if (kind !== KeyKind.element) return undefined;
    const name = encodeScoreKey(key, decodeElement(stored));
    return name && slotKey(this.prefix, this.getSlotInstance(slot), KeyKind.score, name);
  }

  remove(slot: Slot, kind: RecordKind, key: Uint8Array): void {
    const record = this.find(slot, kind, key);
    if (record.value === undefined) return;
    if (kind === KeyKind.value) this.removals.add(slot, key, decodeValue(record.value).revision);
    this.subtractFromTotals(slot, kind, key, record);
    this.overlay.set(record, undefined);
    this.recordInChangeIndex(slot, kind, key);
  }

  private subtractFromTotals(
    slot: Slot,
    kind: RecordKind,
    key: Uint8Array,
    { value: old, checksum: sum }: CachedRecord,
  ): void {
    if (old === undefined) return;
    const state = this.edit(slot);
    state.bytes -= key.length + old.length;
    state.checksum = subtractChecksum(state.checksum, sum ?? computeRecordChecksum(kind, key, old));
    const score = this.findScoreKey(slot, kind, key, old);
    if (score !== undefined) this.batch.delete(score);
    if (kind !== KeyKind.value) return;
    state.keys--;
    this.keys--;
  }

  /** While the slot is exported the target hears of the record under the change's number. */
  private recordInChangeIndex(slot: Slot, kind: RecordKind, key: Uint8Array): void {
    const { ownership, migration, change } = this.slot(slot);
    if (ownership !== SlotOwnership.exporting || migration === undefined) return;
    const entry = { migration: migration.id, change, kind, key };
    this.batch.put(encodeChangeKey(this.prefix, this.getSlotInstance(slot), entry), noBytes);
  }

  // ---- tombstones: what the source has removed, so that a late chunk does not bring it back (R78)

  /** The change that removed the record; 0: none did. */
  readTombstone(slot: Slot, kind: RecordKind, key: Uint8Array): number {
    const stored = this.overlay.find(getTombstoneId(this.getSlotInstance(slot), kind, key)).value;
    return stored === undefined ? 0 : Number(Buffer.from(stored).readBigUInt64BE());
  }

  writeTombstone(slot: Slot, kind: RecordKind, key: Uint8Array, change: number): void {
    const stored = Buffer.alloc(8);
    stored.writeBigUInt64BE(BigInt(change));
    this.overlay.put(getTombstoneId(this.getSlotInstance(slot), kind, key), stored);
    const { migration } = this.slot(slot);
    if (migration?.hasTombstones === false)
      this.edit(slot).migration = { ...migration, hasTombstones: true };
  }

  // ---- expiry index

  scheduleExpiry(slot: Slot, dueTimes: Omit<DueRecord, 'slot'>): void {
    const key = encodeExpiryKey(this.prefix, this.getSlotInstance(slot), { ...dueTimes, slot });
    this.batch.put(key, noBytes);
    this.dueTimes.lowerTo(slot, dueTimes.dueMs);
    if (!this.slot(slot).expiring) this.edit(slot).expiring = true;
  }

  unscheduleExpiry(slot: Slot, dueTimes: Omit<DueRecord, 'slot'>): void {
    this.batch.delete(
      encodeExpiryKey(this.prefix, this.getSlotInstance(slot), { ...dueTimes, slot }),
    );
  }
}

export function getTombstoneId(
  { slot, instance }: SlotInstance,
  kind: RecordKind,
  key: Uint8Array,
): RecordId {
  return { slot, instance, kind: KeyKind.tombstone, key: Buffer.concat([Buffer.of(kind), key]) };
}

/** What a slot is to a shard before anything else has been said of it. */
export function getInitialState(
  initialSlots: readonly SlotSpan[] | undefined,
  slot: Slot,
): SlotState {
  const isInitial = initialSlots?.some(({ first, last }) => slot >= first && slot <= last) === true;
  return isInitial ? bootstrapSlotState : absentSlotState;
}
