/** Resolves the slot of a write, or the routing error if this shard cannot serve it. */
import { isPin } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import { isMoving, isServing, type SlotState } from '../../migration/slot-state.js';
import type {
  LeaseId,
  OnePhaseReceipt,
  Operation,
  RejectionReason,
  Transaction,
  Write,
  WriteOperation,
  WriteResult,
} from '../command.js';

/** Returns the reason why this shard cannot serve the slot now, or undefined if it can. */
export function findRoutingRejection(state: SlotState): 'wrongShard' | 'moving' | undefined {
  if (isServing(state)) return undefined;
  return isMoving(state) ? 'moving' : 'wrongShard';
}

/** The routing state of a shard, either as readers see it or in the middle of an apply batch. */
export interface SlotFinder {
  findSlot(key: Uint8Array): Slot;
  slotState(slot: Slot): SlotState;
}

type RejectedWrite = Extract<WriteResult, { readonly kind: 'refused' }>;

interface SlotResolution {
  readonly slot: Slot;
  readonly rejection: RejectedWrite | undefined;
}

/** Returns the slot of a write, with a rejection if it spans slots or is not served here. */
export function resolveWriteSlot({ operation }: Write, finder: SlotFinder): SlotResolution {
  if (operation.kind !== 'transaction' && findLease(operation) === undefined)
    return resolveSlot(finder.findSlot(operation.key), finder);
  return resolveKeysSlot(listWriteKeys(operation), finder);
}

export function isOnePhase(
  operation: Operation | Write['operation'],
): operation is Transaction & { readonly isOnePhase: true } {
  return operation.kind === 'transaction' && operation.isOnePhase === true;
}

/**
 * Returns the slot of each key of a one-phase commit. Returns undefined if this shard does not serve
 * one of them, or if `isBlocked` reports that other work, such as a transaction, holds one.
 */
export function resolveOnePhaseSlots(
  keys: readonly Uint8Array[],
  finder: SlotFinder,
  isBlocked: (slot: Slot) => boolean,
): readonly Slot[] | undefined {
  const slots = keys.map((key) => finder.findSlot(key));
  return slots.every((slot) => isServing(finder.slotState(slot)) && !isBlocked(slot))
    ? slots
    : undefined;
}

/** Returns the key whose slot stores the receipt of a one-phase commit. Throws RangeError if it has no such key. */
export function findReceiptKey(commit: Transaction, { keyIndex }: OnePhaseReceipt): Uint8Array {
  const key = commit.then[keyIndex]?.key;
  if (key === undefined) throw new RangeError(`a one-phase commit has no key number ${keyIndex}`);
  return key;
}

export function resolveKeysSlot(keys: readonly Uint8Array[], finder: SlotFinder): SlotResolution {
  const slots = keys.map((key) => finder.findSlot(key));
  const [slot = 0 as Slot] = slots;
  if (slots.length === 0 || slots.some((each) => each !== slot))
    return rejectCrossSlot(keys, slots, finder);
  return resolveSlot(slot, finder);
}

export function resolveSlot(slot: Slot, finder: SlotFinder): SlotResolution {
  const refusal = findRoutingRejection(finder.slotState(slot));
  if (refusal === undefined) return { slot, rejection: undefined };
  return { slot, rejection: refuseInSlot(slot, refusal) };
}

/** Builds a rejection that names the slot if it is a pin, which the caller may not know. */
export function refuseInSlot(slot: Slot, refusal: RejectionReason): RejectedWrite {
  return isPin(slot) ? { ...refused(refusal), pin: slot } : refused(refusal);
}

/**
 * Rejects a transaction that spans several slots. If all keys share one hash slot, only the shard
 * that serves it knows which keys are pinned, so any other shard returns a routing error instead.
 */
function rejectCrossSlot(
  keys: readonly Uint8Array[],
  slots: readonly Slot[],
  finder: SlotFinder,
): SlotResolution {
  const [home, ...others] = keys.map(slotOf);
  const isOneHashSlot = home !== undefined && others.every((each) => each === home);
  const routing = isOneHashSlot ? findRoutingRejection(finder.slotState(home)) : undefined;
  const refusal = refused(routing ?? 'tooManySlots');
  const pin = routing === undefined ? slots.find(isPin) : undefined;
  const slot = home ?? (0 as Slot);
  return { slot, rejection: pin === undefined ? refusal : { ...refusal, pin } };
}

/** Builds the result of a rejected write. */
export function refused(refusal: RejectionReason): RejectedWrite {
  return { kind: 'refused', refusal };
}

/** Returns whether a write was rejected because it needs several slots. It must then run in a round. */
export function spansSlots(result: WriteResult | undefined): boolean {
  return result?.kind === 'refused' && result.refusal === 'tooManySlots';
}

/** Returns the hash slot of a write, or undefined if it has no keys or spans several hash slots. */
export function findHashSlot({ operation }: Write): Slot | undefined {
  if (operation.kind !== 'transaction') return slotOf(operation.key);
  const [first, ...rest] = listWriteKeys(operation).map(slotOf);
  return rest.every((slot) => slot === first) ? first : undefined;
}

/** Lists every user key that a write reads or writes, followed by the keys of its leases. */
export function listWriteKeys(operation: WriteOperation | Transaction): readonly Uint8Array[] {
  if (operation.kind !== 'transaction') {
    const lease = findLease(operation);
    return lease === undefined ? [operation.key] : [operation.key, lease.key];
  }
  const keys: Uint8Array[] = [];
  const leaseKeys: Uint8Array[] = [];
  for (const { key } of operation.compare) keys.push(key);
  for (const branch of [operation.then, operation.else])
    for (const each of branch) {
      keys.push(each.key);
      const lease = findLease(each);
      if (lease !== undefined) leaseKeys.push(lease.key);
    }
  return leaseKeys.length === 0 ? keys : keys.concat(leaseKeys);
}

/** Lists the operations of a write. For a transaction, those are both branches. */
export function listOperations(
  operation: Write['operation'],
): readonly (Operation | WriteOperation)[] {
  return operation.kind === 'transaction' ? [...operation.then, ...operation.else] : [operation];
}

export function keepsExpiry(operation: Operation | Write['operation']): boolean {
  return operation.kind === 'put' && operation.keepsExpiry === true;
}

export function keepsAnyExpiry(operation: Write['operation']): boolean {
  if (operation.kind !== 'transaction') return keepsExpiry(operation);
  return operation.then.some(keepsExpiry) || operation.else.some(keepsExpiry);
}

/** Lists the keys whose old values a write may compare, compute with or return. */
export function listValueKeys(operation: Write['operation']): readonly Uint8Array[] {
  const compares = operation.kind === 'transaction' ? operation.compare : [];
  const keys = compares.filter(({ kind }) => kind === 'value').map(({ key }) => key);
  for (const each of listOperations(operation)) {
    const replaces = each.kind === 'put' || each.kind === 'delete';
    if (!replaces || each.condition.kind !== 'none' || each.returnPrevious || keepsExpiry(each))
      keys.push(each.key);
    const lease = findLease(each);
    if (lease !== undefined) keys.push(lease.key);
  }
  return keys;
}

/** Lists the keys that a write may change, except the key of the lease that a put names. */
export function listChangedKeys(operation: Write['operation']): readonly Uint8Array[] {
  if (operation.kind !== 'transaction') return [operation.key];
  const writes = [...operation.then, ...operation.else].filter(({ kind }) => kind !== 'get');
  return writes.map(({ key }) => key);
}

/** Returns the lease to which a put attaches its key. */
export function findLease(operation: Operation | WriteOperation): LeaseId | undefined {
  return operation.kind === 'put' ? operation.lease : undefined;
}

/** Returns whether a write revokes a lease or attaches a key to one. */
export function readsLeaseMembers(operation: Operation | Write['operation']): boolean {
  if (operation.kind === 'transaction')
    return operation.then.some(readsLeaseMembers) || operation.else.some(readsLeaseMembers);
  return operation.kind === 'revoke' || findLease(operation) !== undefined;
}

/** Returns whether a write needs only the record of its own key. */
export function isSingleKey(operation: Write['operation']): boolean {
  return operation.kind !== 'transaction' && !readsLeaseMembers(operation);
}

/** Returns true if a write may need disk space. The others are allowed on a nearly full disk. */
export function growsData(operation: Write['operation']): boolean {
  if (operation.kind === 'delete') return false;
  if (operation.kind !== 'transaction')
    return operation.kind !== 'renew' && operation.kind !== 'revoke';
  return [...operation.then, ...operation.else].some(
    ({ kind }) => kind !== 'get' && kind !== 'delete',
  );
}
