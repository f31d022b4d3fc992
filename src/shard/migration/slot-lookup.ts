/**
 * Maps a key to its slot (its hash slot or a pin) using only one shard's state. The result is
 * authoritative if this shard serves the hash slot, or a pin that covers the key. Otherwise it is
 * only a routing hint: for example, a pin that has migrated away points the client to its new
 * owner.
 */
import {
  pinCoversKey,
  findSegment as findPinSegment,
  type PinRule,
  type HashSlotSegment,
} from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import { findNewOwner, isServing, SlotOwnership, type SlotState } from './slot-state.js';

export interface SlotStates {
  slotState(slot: Slot): SlotState;
  /** Lists the pins (separate slots for hot keys) of a hash slot that are or were on this shard. */
  listPins(hashSlot: Slot): readonly Slot[];
}

const noRules: readonly PinRule[] = [];

export function findSlotOfKey(states: SlotStates, key: Uint8Array): Slot {
  const hashSlot = slotOf(key);
  const rules = listPinRules(states, hashSlot);
  return rules.length === 0
    ? hashSlot
    : (rules.find((rule) => pinCoversKey(rule, key))?.slot ?? hashSlot);
}

/**
 * Returns the segment that contains the key `from`, whether or not the key exists. A segment is a
 * contiguous key range of a hash slot that lies entirely in one pin or in none.
 */
export function findSegment(states: SlotStates, hashSlot: Slot, from: Uint8Array): HashSlotSegment {
  return findPinSegment(hashSlot, listPinRules(states, hashSlot), from);
}

function listPinRules(states: SlotStates, hashSlot: Slot): readonly PinRule[] {
  const state = states.slotState(hashSlot);
  if (isServing(state)) return state.pins;
  const pins = states.listPins(hashSlot);
  if (pins.length === 0 && state.pins.length === 0) return noRules;
  const known = pins.map((pin) => states.slotState(pin));
  const served = known.filter(isServing).flatMap((each) => each.pins);
  // A migrating hash slot lists its current pins, so any other pin known here is obsolete.
  if (state.ownership !== SlotOwnership.absent) return [...served, ...state.pins];
  const others = known.filter((each) => !isServing(each));
  const here = others.filter(({ ownership }) => ownership !== SlotOwnership.absent);
  // Pins that migrated away are included only to redirect the client to their new owner.
  const gone = others.filter((each) => !here.includes(each) && findNewOwner(each) !== undefined);
  return [...served, ...[...here, ...gone].flatMap((each) => each.pins)];
}
