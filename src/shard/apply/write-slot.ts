/** Finds the slot of a write, or the reason why this shard does not take it. */
import { isPin } from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import { isMoving, isServing, type SlotState } from '../migration/slot-state.js';
import type {
  RejectionReason,
  Transaction,
  Write,
  WriteOperation,
  WriteResult,
} from './command.js';

/** Why a slot is neither read nor written here now; undefined: it is. */
export function findRoutingRejection(state: SlotState): 'wrongShard' | 'moving' | undefined {
  if (isServing(state)) return undefined;
  return isMoving(state) ? 'moving' : 'wrongShard';
}

/** What decides where a write belongs: a shard's state, as readers see it or in the midst of a batch. */
export interface SlotFinder {
  findSlot(key: Uint8Array): Slot;
  slotState(slot: Slot): SlotState;
}

type RejectedWrite = Extract<WriteResult, { readonly kind: 'refused' }>;

interface WriteSlot {
  readonly slot: Slot;
  readonly rejection: RejectedWrite | undefined;
}

/** The one slot of a write that is served here, or why there is none. */
export function resolveWriteSlot({ operation }: Write, finder: SlotFinder): WriteSlot {
  if (operation.kind !== 'transaction') return resolveSlot(finder.findSlot(operation.key), finder);
  return resolveKeysSlot(listWriteKeys(operation), finder);
}

export function resolveKeysSlot(keys: readonly Uint8Array[], finder: SlotFinder): WriteSlot {
  const slots = keys.map((key) => finder.findSlot(key));
  const [slot = 0 as Slot] = slots;
  if (slots.length === 0 || slots.some((each) => each !== slot))
    return rejectCrossSlot(keys, slots, finder);
  return resolveSlot(slot, finder);
}

export function resolveSlot(slot: Slot, finder: SlotFinder): WriteSlot {
  const refusal = findRoutingRejection(finder.slotState(slot));
  if (refusal === undefined) return { slot, rejection: undefined };
  return { slot, rejection: isPin(slot) ? { ...refused(refusal), pin: slot } : refused(refusal) };
}

/**
 * Refuses a transaction over several slots, and names its hash slot if there is only one. Only the shard that
 * serves the hash slot knows which keys are pinned. Any other shard sends the client there.
 */
function rejectCrossSlot(
  keys: readonly Uint8Array[],
  slots: readonly Slot[],
  finder: SlotFinder,
): WriteSlot {
  const [home, ...others] = keys.map(slotOf);
  const isOneHashSlot = home !== undefined && others.every((each) => each === home);
  const routing = isOneHashSlot ? findRoutingRejection(finder.slotState(home)) : undefined;
  const refusal = refused(routing ?? 'tooManySlots');
  const pin = routing === undefined ? slots.find(isPin) : undefined;
  const slot = home ?? (0 as Slot);
  return { slot, rejection: pin === undefined ? refusal : { ...refusal, pin } };
}

export function refused(refusal: RejectionReason): RejectedWrite {
  return { kind: 'refused', refusal };
}

/** The one hash slot of a write; undefined for a transaction over several, or over no key. */
export function findHashSlot({ operation }: Write): Slot | undefined {
  if (operation.kind !== 'transaction') return slotOf(operation.key);
  const [first, ...rest] = listWriteKeys(operation).map(slotOf);
  return rest.every((slot) => slot === first) ? first : undefined;
}

/** Every user key a write reads or writes. */
export function listWriteKeys(operation: WriteOperation | Transaction): readonly Uint8Array[] {
  if (operation.kind !== 'transaction') return [operation.key];
  return [...operation.compare, ...operation.then, ...operation.else].map((each) => each.key);
}
