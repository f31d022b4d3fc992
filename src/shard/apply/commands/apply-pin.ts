/**
 * Applies the steps that split keys off a hash slot into a pin (a slot of their own), or merge them
 * back. Both slots are in this shard.
 *
 * Invariant: at every log index, at most one of the two slots serves a key. For example, pinning
 * the prefix `{a}hot:` runs `pin` (the hash slot stops serving those keys), `carry` until all
 * records have moved, and `pinned` (the pin starts serving).
 *
 * Each value is removed and rewritten within one log entry, after its elements. Elements of deleted
 * collections are not moved. Session records are copied to the pin and merged back on unpinning, so
 * that no retry is applied twice.
 */
import { KeyKind } from '../../../../storage/index.js';
import { pinsOverlap } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import type { PinTransfer, TransferredRecord, PinStep } from '../../migration/pin-step.js';
import { readExpiryEntries } from '../codecs/record-change.js';
import { mergeSessions } from '../sessions/sessions.js';
import {
  absentSlotState,
  createMigrationState,
  isInPinTransfer,
  SlotOwnership,
  type SlotState,
} from '../../migration/slot-state.js';
import { storeSessionRecord } from '../sessions/stored-sessions.js';
import { decodeSessionRecord } from '../codecs/value-codec.js';
import type { WorkingState } from '../state/working-state.js';
import { raiseToFloor } from './apply-floor.js';

export function applyPinStep(state: WorkingState, step: PinStep): void {
  // The step may change both slots, so neither may be locked.
  if (listStepSlots(step).some((slot) => state.locks.has(slot))) return;
  // A record keeps its change number when it moves, so a restore point copies both slots whole.
  for (const slot of listStepSlots(step)) state.keyJournalBatch?.markReplaced(slot);
  switch (step.kind) {
    case 'pin':
      beginPin(state, step);
      break;
    case 'pinned':
      activatePin(state, step);
      break;
    case 'unpin':
      beginUnpin(state, step.pin, step.hashSlot);
      break;
    case 'unpinned':
      finishUnpin(state, step.pin, step.hashSlot);
      break;
    case 'carry':
      transferRecords(state, step);
  }
}

function listStepSlots(step: PinStep): readonly Slot[] {
  if (step.kind === 'pinned') return [step.pin];
  return [step.pin, step.kind === 'pin' ? slotOf(step.key) : step.hashSlot];
}

/**
 * Returns whether keys are moving between this hash slot and one of its pins (slots split off from
 * it). The hash slot cannot migrate meanwhile.
 */
export function hasPinInTransfer(state: WorkingState, { pins }: SlotState): boolean {
  return pins.some(({ slot }) => isInPinTransfer(state.slot(slot)));
}

/** Creates an empty pin (a separate slot for a hot key or prefix) and starts filling it. */
function beginPin(state: WorkingState, step: Extract<PinStep, { kind: 'pin' }>): void {
  const { pin: slot, id, key, isPrefix } = step;
  const home = slotOf(key);
  const before = state.slot(home);
  if (before.ownership !== SlotOwnership.owned || slot <= before.lastPin) return;
  if (before.pins.some((each) => pinsOverlap(each, { slot, key, isPrefix }))) return;
  const change = state.nextChange(home);
  const hashSlotState = state.getMutableSlotState(home);
  const pin = { slot, key, isPrefix, epoch: hashSlotState.epoch, change };
  hashSlotState.pins = [...hashSlotState.pins, pin];
  hashSlotState.lastPin = slot;
  state.events?.addMark({ kind: 'pin', hashSlot: home, pin });
  Object.assign(state.getMutableSlotState(slot), {
    ...absentSlotState,
    ownership: SlotOwnership.filling,
    instance: id,
    // Continue from the hash slot's change number, so that key revisions keep rising.
    change,
    pins: [pin],
    migration: createMigrationState({ id, peer: 0 }, 0),
  });
}

/** Makes a pin serve its keys, once all their records have moved into it. */
function activatePin(state: WorkingState, { pin, id }: Extract<PinStep, { kind: 'pinned' }>): void {
  const { ownership, migration, expiring } = state.slot(pin);
  if (ownership !== SlotOwnership.filling || migration?.copied !== true) return;
  const edited = state.getMutableSlotState(pin);
  edited.ownership = SlotOwnership.owned;
  edited.epoch = 1;
  edited.lastEndedMigration = id;
  edited.migration = undefined;
  raiseToFloor(state, [pin]);
  if (expiring) state.dueTimes.lowerTo(pin, 0);
}

/** Stops serving a pin, so that its records can move back to the hash slot `home`. */
function beginUnpin(state: WorkingState, pin: Slot, home: Slot): void {
  const now = state.slot(pin);
  const hashSlotState = state.slot(home);
  const areBothOwned =
    now.ownership === SlotOwnership.owned && hashSlotState.ownership === SlotOwnership.owned;
  if (!areBothOwned || !hashSlotState.pins.some(({ slot }) => slot === pin)) return;
  const edited = state.getMutableSlotState(pin);
  edited.ownership = SlotOwnership.draining;
  edited.migration = createMigrationState({ id: now.lastEndedMigration, peer: 0 }, 0);
}

/** Removes an emptied pin, so that the hash slot `home` serves its keys again. */
function finishUnpin(state: WorkingState, pin: Slot, home: Slot): void {
  const { ownership, migration, change, pins, keys } = state.slot(pin);
  if (ownership !== SlotOwnership.draining || migration?.copied !== true) return;
  // A key remains only if this replica or the leader, which has listed the keys, is damaged.
  if (keys > 0) state.mismatchedSlots.push(pin);
  const hashSlotState = state.getMutableSlotState(home);
  hashSlotState.pins = hashSlotState.pins.filter(({ slot }) => slot !== pin);
  // Future revisions must exceed every revision that the pin has assigned.
  hashSlotState.change = Math.max(hashSlotState.change, change) + 1;
  for (const own of pins) state.events?.addMark({ kind: 'unpin', hashSlot: home, pin: own });
  state.dropData(pin);
  const edited = state.getMutableSlotState(pin);
  edited.ownership = SlotOwnership.absent;
  edited.migration = undefined;
}

function transferRecords(state: WorkingState, step: PinTransfer): void {
  const { pin, hashSlot, isUnpinning, instance, after, next, end: copied, records } = step;
  const { ownership, migration, instance: own } = state.slot(pin);
  const wanted = isUnpinning ? SlotOwnership.draining : SlotOwnership.filling;
  if (ownership !== wanted || migration === undefined || own !== instance) return;
  // Accept only the step that continues at the cursor, so duplicate and late steps are ignored.
  if (migration.copied || Buffer.compare(migration.cursor, after) !== 0) return;
  for (const record of records) {
    if (record.kind !== KeyKind.session)
      moveRecord(
        state,
        record,
        isUnpinning ? { from: pin, to: hashSlot } : { from: hashSlot, to: pin },
      );
    else if (isUnpinning) mergeSessionIntoHashSlot(state, record.key, { pin, home: hashSlot });
    else copySessionToPin(state, record.key, { pin, home: hashSlot });
  }
  state.getMutableSlotState(pin).migration = { ...migration, cursor: next, copied };
}

interface PinAndHashSlot {
  readonly pin: Slot;
  /** The hash slot from which the pin was split off. */
  readonly home: Slot;
}

/** Moves a value or element record to another slot, keeping its change number. */
function moveRecord(
  state: WorkingState,
  { kind, key }: TransferredRecord,
  { from, to }: { readonly from: Slot; readonly to: Slot },
): void {
  const stored = state.get(from, kind, key);
  // The record has expired since the leader listed it.
  if (stored === undefined) return;
  const expiries = readExpiryEntries(kind, key, stored);
  for (const due of expiries) state.unscheduleExpiry(from, due);
  state.remove(from, kind, key);
  state.put(to, kind, key, stored);
  for (const due of expiries) state.scheduleExpiry(to, due);
}

function copySessionToPin(
  state: WorkingState,
  clientId: Uint8Array,
  { pin, home }: PinAndHashSlot,
): void {
  const stored = state.get(home, KeyKind.session, clientId);
  if (stored === undefined) return;
  // Take the change number from the pin's counter. The hash slot's counter may be higher by now,
  // and its number would make later records in the pin look older than this one.
  const record = { ...decodeSessionRecord(stored), change: state.nextChange(pin) };
  storeSessionRecord(state, pin, clientId, { record, isNew: true });
}

function mergeSessionIntoHashSlot(
  state: WorkingState,
  clientId: Uint8Array,
  { pin, home }: PinAndHashSlot,
): void {
  const stored = state.get(pin, KeyKind.session, clientId);
  if (stored === undefined) return;
  const existing = state.get(home, KeyKind.session, clientId);
  const old = existing && decodeSessionRecord(existing);
  const record = mergeSessions(decodeSessionRecord(stored), old, state.nextChange(home));
  storeSessionRecord(state, home, clientId, { record, isNew: old === undefined });
}
