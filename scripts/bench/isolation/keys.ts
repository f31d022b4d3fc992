/** Divides the slots between the heavy client and the bystanders that share no slot with it. */
import { slotCount, slotOf } from '../../../src/slots/slot.js';

/**
 * One slot in this many is reserved for bystanders, so each of the eight default shards has two
 * reserved slots.
 */
const reservedSlotStep = 1024;

export const isInReservedSlot = (key: string): boolean =>
  slotOf(Buffer.from(key, 'latin1')) % reservedSlotStep === 0;

/** Returns one hash tag for each reserved slot, in slot order. */
export function listReservedTags(): readonly string[] {
  const tags = new Map<number, string>();
  for (let n = 0; tags.size < slotCount / reservedSlotStep; n++)
    if (isInReservedSlot(`b${n}`)) tags.set(slotOf(Buffer.from(`b${n}`)), `{b${n}}`);
  return [...tags].sort(([a], [b]) => a - b).map(([, tag]) => tag);
}

/** Returns keys that are scattered over all slots except the reserved ones. */
export function listScatteredKeys(prefix: string, count: number): readonly string[] {
  const keys: string[] = [];
  for (let n = 0; keys.length < count; n++) {
    const key = `${prefix}${n.toString(36)}`;
    if (!isInReservedSlot(key)) keys.push(key);
  }
  return keys;
}

/** Returns a hash tag that puts other keys into the slot of `key`. */
export const findHashTag = (key: string): string => /\{[^}]+\}/.exec(key)?.[0] ?? `{${key}}`;
