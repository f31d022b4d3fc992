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
import type { Due } from './command-codec.js';
import { addSum, recordSum, subtractSum } from './content-checksum.js';
import { decodeElement, scoreKeyOf } from '../values/element-codec.js';
import { DueTimes, expiryKey } from './expiry-index.js';
import type { Cell, Overlay, RecordName } from './overlay.js';
import type { RecentRemovals } from './recent-removals.js';
import { decodeValue } from './value-codec.js';
import { slotOfKey } from '../migration/slot-lookup.js';
import { changeKey, changesOf, type RecordKind } from '../migration/change-index.js';
import {
  absentSlotState,
  copyOfState,
  firstSlotState,
  SlotOwnership,
  type EditedSlot,
  type SlotMigration,
  type SlotState,
} from '../migration/slot-state.js';

/** What readers see of the shard as a whole. */
export interface Visible {
  readonly logTimeMs: number;
  /** Keys stored, expired ones not yet removed included. */
  readonly keys: number;
  /** It has records that programs below cluster level 4 would take for litter: they must refuse it. */
  readonly isNew: boolean;
  /** Slot states may go into the journal (slot-journal.ts). */
  readonly hasJournal: boolean;
}

export interface WorkingStateOptions {
  readonly prefix: Uint8Array;
  readonly overlay: Overlay;
  /** Takes the entries of indexes, which `apply` never reads. */
  readonly batch: EngineBatch;
  readonly visible: Visible;
  readonly founding: readonly SlotSpan[] | undefined;
  /** As it was before the batch; undefined: nothing was ever said of the slot. */
  readonly before: (slot: Slot) => SlotState | undefined;
  /** Pins of a hash slot, as they were before the batch. */
  readonly pinsBefore: (home: Slot) => readonly Slot[];
  readonly removals: Pick<RecentRemovals, 'add'>;
}

/** Where a record was found. Keys are told apart by identity: they belong to the command. */
interface FoundRecord extends SlotInstance {
  readonly key: Uint8Array;
  readonly cell: Cell;
}

const noBytes = Buffer.alloc(0);

export class WorkingState {
  readonly prefix: Uint8Array;
  logTimeMs: number;
  keys: number;
  isNew: boolean;
  hasJournal: boolean;
  /** The slots the shard was born with; undefined: it is not born yet, and owns nothing. */
  founding: readonly SlotSpan[] | undefined;
  /** Copies: no other code has them before the batch is written. */
  readonly changed = new Map<Slot, EditedSlot>();
  /** Slots that the current command has edited. */
  private edited = new Set<Slot>();
  readonly due = new DueTimes();
  /** Slots whose data died in this batch. */
  private readonly emptied: (SlotInstance & { readonly slot: Slot })[] = [];
  /** Indexes that did. */
  private readonly forgotten: KeyRange[] = [];
  private readonly overlay: Overlay;
  private readonly batch: EngineBatch;
  /** The slot that was edited last: a write asks for its state a dozen times. */
  private last: { readonly slot: Slot; readonly state: EditedSlot } | undefined;
  private readonly found: Partial<Record<RecordKind, FoundRecord>> = {};
  private readonly before: WorkingStateOptions['before'];
  private readonly pinsBefore: WorkingStateOptions['pinsBefore'];
  private readonly removals: WorkingStateOptions['removals'];
  /** Pins of which nothing was said before the batch. */
  private readonly freshPins: Slot[] = [];

  constructor(options: WorkingStateOptions) {
    const { prefix, overlay, visible, founding, before } = options;
    this.prefix = prefix;
    this.overlay = overlay;
    this.batch = options.batch;
    this.logTimeMs = visible.logTimeMs;
    this.keys = visible.keys;
    this.isNew = visible.isNew;
    this.hasJournal = visible.hasJournal;
    this.founding = founding;
    this.before = before;
    this.pinsBefore = options.pinsBefore;
    this.removals = options.removals;
  }

  // ---- slots

  slot(slot: Slot): SlotState {
    if (this.last?.slot === slot) return this.last.state;
    return this.changed.get(slot) ?? this.before(slot) ?? initialState(this.founding, slot);
  }

  slotState(slot: Slot): SlotState {
    return this.slot(slot);
  }

  pinsOf(home: Slot): readonly Slot[] {
    const known = this.pinsBefore(home);
    if (this.freshPins.length === 0) return known;
    const fresh = this.freshPins.filter((slot) => {
      const [own] = this.slot(slot).pins;
      return own !== undefined && slotOf(own.key) === home && !known.includes(slot);
    });
    return [...known, ...fresh];
  }

  /** The hash slot of a key, or the pin that it belongs to. */
  slotOf(key: Uint8Array): Slot {
    return slotOfKey(this, key);
  }

  edit(slot: Slot): EditedSlot {
    if (this.last?.slot === slot) return this.last.state;
    let state = this.changed.get(slot);
    if (state === undefined) {
      state = copyOfState(this.slot(slot));
      this.changed.set(slot, state);
      if (isPin(slot) && this.before(slot) === undefined) this.freshPins.push(slot);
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

  place(slot: Slot): SlotInstance {
    return { slot, instance: this.slot(slot).instance };
  }

  /** The slot's next change number: every change to its data takes one (rule D20), before it is made. */
  nextChange(slot: Slot): number {
    return ++this.edit(slot).change;
  }

  /** The slot's data is dead: it is never read, and its instance number never comes back. */
  forgetData(slot: Slot): void {
    const state = this.edit(slot);
    const { bytes, expiring, migration, change } = state;
    const indexed = migration !== undefined && (migration.buried || change > migration.from);
    // A slot that was never written has nothing to clear.
    if (bytes > 0 || expiring || indexed) this.emptied.push({ slot, instance: state.instance });
    this.keys -= state.keys;
    Object.assign(state, { instance: 0, expiring: false, keys: 0, bytes: 0, sum: 0 });
  }

  /** The change index of a migration that has ended. */
  forgetChanges(slot: Slot, { id, from }: SlotMigration): void {
    if (this.slot(slot).change > from)
      this.forgotten.push(changesOf(this.prefix, this.place(slot), id));
  }

  forgetTombstones(slot: Slot): void {
    this.forgotten.push(kindRange(this.prefix, this.place(slot), KeyKind.tombstone));
  }

  /**
   * To be dropped when the batch is written and before the next one (D26). Dead instances are never
   * written again (D25); of slots that are not here now whatever lies there is dead, so neighbours go
   * as one range: a range costs the event loop 0.1 ms, and hundreds of slots leave together.
   */
  clears(): readonly KeyRange[] {
    const ranges = [...this.forgotten];
    let run: { first: Slot; last: Slot } | undefined;
    const endRun = (): void => {
      if (run === undefined) return;
      const { start } = slotRange(this.prefix, run.first);
      ranges.push({ start, end: slotRange(this.prefix, run.last).end });
      run = undefined;
    };
    for (const place of this.emptied.toSorted((a, b) => a.slot - b.slot)) {
      if (!this.isAbsent(place.slot)) ranges.push(instanceRange(this.prefix, place));
      else if (run !== undefined && this.areAbsent(run.last, place.slot)) run.last = place.slot;
      else {
        endRun();
        run = { first: place.slot, last: place.slot };
      }
    }
    endRun();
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
  private find(slot: Slot, kind: RecordKind, key: Uint8Array): Cell {
    const { instance } = this.slot(slot);
    const last = this.found[kind];
    const isSame = last?.key === key && last.slot === slot && last.instance === instance;
    if (isSame && last.cell.isRead) return last.cell;
    const cell = this.overlay.find({ slot, instance, kind, key });
    this.found[kind] = { slot, instance, key, cell };
    return cell;
  }

  put(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): void {
    const cell = this.find(slot, kind, key);
    this.discount(slot, kind, key, cell);
    this.overlay.set(cell, stored, this.count(slot, kind, key, stored));
    this.index(slot, kind, key);
  }

  /** A record that cannot be there yet, so it was not loaded. */
  add(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): void {
    this.count(slot, kind, key, stored);
    this.overlay.put({ slot, instance: this.slot(slot).instance, kind, key }, stored);
    this.index(slot, kind, key);
  }

  /** Returns the record's part of the content sum. */
  private count(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): number {
    const sum = recordSum(kind, key, stored);
    const state = this.edit(slot);
    state.bytes += key.length + stored.length;
    state.sum = addSum(state.sum, sum);
    if (kind === KeyKind.value) {
      state.keys++;
      this.keys++;
    }
    const score = this.scoreKey(slot, kind, key, stored);
    if (score !== undefined) this.batch.put(score, noBytes);
    return sum;
  }

  /** The place of a sorted set's member in the index of its scores. */
  private scoreKey(
    slot: Slot,
    kind: RecordKind,
    key: Uint8Array,
    stored: Uint8Array,
  ): Uint8Array | undefined {
    if (kind !== KeyKind.element) return undefined;
    const name = scoreKeyOf(key, decodeElement(stored));
    return name && slotKey(this.prefix, this.place(slot), KeyKind.score, name);
  }

  remove(slot: Slot, kind: RecordKind, key: Uint8Array): void {
    const cell = this.find(slot, kind, key);
    if (cell.value === undefined) return;
    if (kind === KeyKind.value) this.removals.add(slot, key, decodeValue(cell.value).revision);
    this.discount(slot, kind, key, cell);
    this.overlay.set(cell, undefined);
    this.index(slot, kind, key);
  }

  private discount(slot: Slot, kind: RecordKind, key: Uint8Array, { value: old, sum }: Cell): void {
    if (old === undefined) return;
    const state = this.edit(slot);
    state.bytes -= key.length + old.length;
    state.sum = subtractSum(state.sum, sum ?? recordSum(kind, key, old));
    const score = this.scoreKey(slot, kind, key, old);
    if (score !== undefined) this.batch.delete(score);
    if (kind !== KeyKind.value) return;
    state.keys--;
    this.keys--;
  }

  /** While the slot is exported the target hears of the record under the change's number. */
  private index(slot: Slot, kind: RecordKind, key: Uint8Array): void {
    const { ownership, migration, change } = this.slot(slot);
    if (ownership !== SlotOwnership.exporting || migration === undefined) return;
    const entry = { migration: migration.id, change, kind, key };
    this.batch.put(changeKey(this.prefix, this.place(slot), entry), noBytes);
  }

  // ---- tombstones: what the source has removed, so that a late chunk does not bring it back (R78)

  /** The change that removed the record; 0: none did. */
  tombstone(slot: Slot, kind: RecordKind, key: Uint8Array): number {
    const stored = this.overlay.find(tombstoneOf(this.place(slot), kind, key)).value;
    return stored === undefined ? 0 : Number(Buffer.from(stored).readBigUInt64BE());
  }

  bury(slot: Slot, kind: RecordKind, key: Uint8Array, change: number): void {
    const stored = Buffer.alloc(8);
    stored.writeBigUInt64BE(BigInt(change));
    this.overlay.put(tombstoneOf(this.place(slot), kind, key), stored);
    const { migration } = this.slot(slot);
    if (migration?.buried === false) this.edit(slot).migration = { ...migration, buried: true };
  }

  // ---- expiry index

  schedule(slot: Slot, due: Omit<Due, 'slot'>): void {
    const key = expiryKey(this.prefix, this.place(slot), { ...due, slot });
    this.batch.put(key, noBytes);
    this.due.note(slot, due.dueMs);
    if (!this.slot(slot).expiring) this.edit(slot).expiring = true;
  }

  unschedule(slot: Slot, due: Omit<Due, 'slot'>): void {
    this.batch.delete(expiryKey(this.prefix, this.place(slot), { ...due, slot }));
  }
}

export function tombstoneOf(
  { slot, instance }: SlotInstance,
  kind: RecordKind,
  key: Uint8Array,
): RecordName {
  return { slot, instance, kind: KeyKind.tombstone, key: Buffer.concat([Buffer.of(kind), key]) };
}

/** What a slot is to a shard before anything else has been said of it. */
export function initialState(founding: readonly SlotSpan[] | undefined, slot: Slot): SlotState {
  const born = founding?.some(({ first, last }) => slot >= first && slot <= last) === true;
  return born ? firstSlotState : absentSlotState;
}
