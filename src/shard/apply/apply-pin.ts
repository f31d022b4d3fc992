/**
 * The steps of a pin, applied, where hash slot and pin are in one shard. The hash slot's state names the
 * keys that are not its own from the first step to the last, and the pin serves in between: so at every
 * index of this log at most one of them serves a key. Values go over one by one, each removed and written
 * in one entry, and before them their elements; what is left of collections that are gone stays. Of session
 * records the pin gets copies, and what has come since is merged on the way back, so that no retry is applied
 * twice (R76).
 */
import { KeyKind } from '../../../storage/index.js';
import { pinsOverlap } from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import { buildSessionExpiry } from './expiry-index.js';
import type { PinTransfer, TransferredRecord, PinStep } from '../migration/pin-step.js';
import { readExpiryEntry } from './record-change.js';
import { mergeSessions } from './sessions.js';
import {
  absentSlotState,
  isInPinTransfer,
  SlotOwnership,
  type SlotState,
} from '../migration/slot-state.js';
import { decodeSessionRecord, encodeSessionRecord } from './value-codec.js';
import type { WorkingState } from './working-state.js';

export function applyPinStep(state: WorkingState, step: PinStep): void {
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

/** Some keys are between it and its hash slot: then that must not leave the shard. */
export function hasPinInTransfer(state: WorkingState, { pins }: SlotState): boolean {
  return pins.some(({ slot }) => isInPinTransfer(state.slot(slot)));
}

function beginPin(state: WorkingState, step: Extract<PinStep, { kind: 'pin' }>): void {
  const { pin: slot, id, key, isPrefix } = step;
  const home = slotOf(key);
  const before = state.slot(home);
  if (before.ownership !== SlotOwnership.owned || slot <= before.lastPin) return;
  if (before.pins.some((each) => pinsOverlap(each, { slot, key, isPrefix }))) return;
  const change = state.nextChange(home);
  const hashSlotState = state.edit(home);
  const pin = { slot, key, isPrefix, epoch: hashSlotState.epoch, change };
  hashSlotState.pins = [...hashSlotState.pins, pin];
  hashSlotState.lastPin = slot;
  Object.assign(state.edit(slot), {
    ...absentSlotState,
    ownership: SlotOwnership.filling,
    instance: id,
    // No revision of its keys is higher, nor will one that it gives be as low (rule D20).
    change,
    pins: [pin],
    migration: createTransferState(id),
  });
}

function activatePin(state: WorkingState, { pin, id }: Extract<PinStep, { kind: 'pinned' }>): void {
  const { ownership, migration, expiring } = state.slot(pin);
  if (ownership !== SlotOwnership.filling || migration?.copied !== true) return;
  const edited = state.edit(pin);
  edited.ownership = SlotOwnership.owned;
  edited.epoch = 1;
  edited.lastEndedMigration = id;
  edited.migration = undefined;
  if (expiring) state.dueTimes.lowerTo(pin, 0);
}

function beginUnpin(state: WorkingState, pin: Slot, home: Slot): void {
  const now = state.slot(pin);
  const hashSlotState = state.slot(home);
  const areBothOwned =
    now.ownership === SlotOwnership.owned && hashSlotState.ownership === SlotOwnership.owned;
  if (!areBothOwned || !hashSlotState.pins.some(({ slot }) => slot === pin)) return;
  const edited = state.edit(pin);
  edited.ownership = SlotOwnership.draining;
  edited.migration = createTransferState(now.lastEndedMigration);
}

function finishUnpin(state: WorkingState, pin: Slot, home: Slot): void {
  const { ownership, migration, change } = state.slot(pin);
  if (ownership !== SlotOwnership.draining || migration?.copied !== true) return;
  const hashSlotState = state.edit(home);
  hashSlotState.pins = hashSlotState.pins.filter(({ slot }) => slot !== pin);
  // Above every revision that the pin has given.
  hashSlotState.change = Math.max(hashSlotState.change, change) + 1;
  state.dropData(pin);
  const edited = state.edit(pin);
  edited.ownership = SlotOwnership.absent;
  edited.migration = undefined;
}

function transferRecords(state: WorkingState, step: PinTransfer): void {
  const {
    pin,
    hashSlot: home,
    isUnpinning: isBack,
    instance,
    after,
    next,
    end: copied,
    records,
  } = step;
  const { ownership, migration, instance: own } = state.slot(pin);
  const wanted = isBack ? SlotOwnership.draining : SlotOwnership.filling;
  if (ownership !== wanted || migration === undefined || own !== instance) return;
  // Contiguous: one that comes twice, or late, brings nothing.
  if (migration.copied || Buffer.compare(migration.cursor, after) !== 0) return;
  for (const record of records) {
    if (record.kind !== KeyKind.session)
      moveRecord(state, record, isBack ? { from: pin, to: home } : { from: home, to: pin });
    else if (isBack) mergeSession(state, record.key, { pin, home });
    else copySession(state, record.key, { pin, home });
  }
  state.edit(pin).migration = { ...migration, cursor: next, copied };
}

interface PinSlots {
  readonly pin: Slot;
  readonly home: Slot;
}

/** A value, or an element of one: it keeps its change number. */
function moveRecord(
  state: WorkingState,
  { kind, key }: TransferredRecord,
  { from, to }: { readonly from: Slot; readonly to: Slot },
): void {
  const stored = state.get(from, kind, key);
  // It has expired since it was looked for.
  if (stored === undefined) return;
  const due = readExpiryEntry(kind, key, stored);
  if (due !== undefined) state.unscheduleExpiry(from, due);
  state.remove(from, kind, key);
  state.put(to, kind, key, stored);
  if (due !== undefined) state.scheduleExpiry(to, due);
}

function copySession(state: WorkingState, clientId: Uint8Array, { pin, home }: PinSlots): void {
  const stored = state.get(home, KeyKind.session, clientId);
  if (stored === undefined) return;
  // The hash slot has gone on since the pin began: its numbers are not the pin's, where a later record
  // would look like an older one.
  const record = { ...decodeSessionRecord(stored), change: state.nextChange(pin) };
  state.put(pin, KeyKind.session, clientId, encodeSessionRecord(record));
  state.scheduleExpiry(pin, buildSessionExpiry(clientId, record.lastNotAfterMs));
}

function mergeSession(state: WorkingState, clientId: Uint8Array, { pin, home }: PinSlots): void {
  const stored = state.get(pin, KeyKind.session, clientId);
  if (stored === undefined) return;
  const record = decodeSessionRecord(stored);
  const existing = state.get(home, KeyKind.session, clientId);
  const change = state.nextChange(home);
  const merged = mergeSessions(record, existing && decodeSessionRecord(existing), change);
  state.put(home, KeyKind.session, clientId, encodeSessionRecord(merged));
  // The due time that a record has already is looked at again when it comes (as after any later write).
  if (existing === undefined)
    state.scheduleExpiry(home, buildSessionExpiry(clientId, merged.lastNotAfterMs));
}

function createTransferState(id: number): NonNullable<SlotState['migration']> {
  return {
    id,
    peer: 0,
    from: 0,
    logTimeMs: 0,
    copied: false,
    through: 0,
    hasTombstones: false,
    cursor: new Uint8Array(),
  };
}
