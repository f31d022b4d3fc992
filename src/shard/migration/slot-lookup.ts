/**
 * Which slot a key belongs to by what a shard knows: its hash slot, or a pin of that. Where the hash slot
 * is served, its state says so, and nothing else counts. Where it is not, a pin that is served here has its
 * keys for certain; of other keys the answer only says where to ask.
 */
import {
  pinCoversKey,
  findSegment as findPinSegment,
  type PinRule,
  type Segment,
} from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import { findNewOwner, isServing, SlotOwnership, type SlotState } from './slot-state.js';

export interface SlotStates {
  slotState(slot: Slot): SlotState;
  /** Lists the pins of a hash slot that are or were in this shard. */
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

/** The segment of a hash slot that holds the key `from`, or would. */
export function findSegment(states: SlotStates, hashSlot: Slot, from: Uint8Array): Segment {
  return findPinSegment(hashSlot, listPinRules(states, hashSlot), from);
}

function listPinRules(states: SlotStates, hashSlot: Slot): readonly PinRule[] {
  const state = states.slotState(hashSlot);
  if (isServing(state)) return state.pins;
  const pins = states.listPins(hashSlot);
  if (pins.length === 0 && state.pins.length === 0) return noRules;
  const known = pins.map((pin) => states.slotState(pin));
  const served = known.filter(isServing).flatMap((each) => each.pins);
  // On its way here, or away, it names its pins: others that were here once are dead, or will be.
  if (state.ownership !== SlotOwnership.absent) return [...served, ...state.pins];
  const others = known.filter((each) => !isServing(each));
  const here = others.filter(({ ownership }) => ownership !== SlotOwnership.absent);
  // Those that have left are named for their hint alone.
  const gone = others.filter((each) => !here.includes(each) && findNewOwner(each) !== undefined);
  return [...served, ...[...here, ...gone].flatMap((each) => each.pins)];
}
