/**
 * A pin gives one key, or all keys with a prefix, a slot of their own, numbered from 16384. A
 * pinned prefix must contain a complete `{tag}`, so that all its keys come from one hash slot. Pins
 * never overlap.
 *
 * In key order, pins divide a hash slot into contiguous segments. For example, pinning `{a}m` gives
 * three: the keys before it, the pin, and the keys after it.
 */
import { slotCount, slotOf, type Slot } from './slot.js';

/** The maximum length of a pinned key or prefix, equal to the default key size limit. */
export const pinKeyBytesMax = 4096;

export interface PinRule {
  /** The pin's slot number, which is never reused for another pin. */
  readonly slot: Slot;
  readonly key: Uint8Array;
  /**
   * True if the pin covers all keys that start with `key`, and false if it covers only that key.
   */
  readonly isPrefix: boolean;
}

/** The keys of a pin that has no slot number yet. */
export type PinKeys = Omit<PinRule, 'slot'>;

/**
 * A contiguous key range of a hash slot, and the slot (the hash slot itself or a pin) that stores
 * it.
 */
export interface HashSlotSegment {
  readonly slot: Slot;
  /**
   * The exclusive end of the range, or undefined if the range extends to the end of the hash slot.
   */
  readonly end: Uint8Array | undefined;
}

const noPinRules: readonly PinRule[] = [];

/**
 * Returns whether the slot is a dedicated slot for a pinned key or prefix, rather than a hash slot.
 */
export function isPin(slot: Slot): boolean {
  return slot >= slotCount;
}

export function pinCoversKey({ key, isPrefix }: PinRule | PinKeys, userKey: Uint8Array): boolean {
  const length = key.length;
  if (isPrefix ? userKey.length < length : userKey.length !== length) return false;
  return Buffer.compare(userKey.subarray(0, length), key) === 0;
}

/** Returns whether some key would belong to both pins. */
export function pinsOverlap(a: PinRule, b: PinRule): boolean {
  return pinCoversKey(a, b.key) || pinCoversKey(b, a.key);
}

/** Returns the exclusive end of a pin's key range. */
export function pinEndKey({ key, isPrefix }: PinRule): Uint8Array {
  return isPrefix ? prefixSuccessor(key) : keySuccessor(key);
}

/** Returns the smallest key that is greater than `key`. */
export function keySuccessor(key: Uint8Array): Uint8Array {
  return Buffer.concat([key, Buffer.of(0)]);
}

/**
 * Returns the smallest key that is greater than all keys with this prefix, or an empty key if there
 * is none.
 */
export function prefixSuccessor(prefix: Uint8Array): Uint8Array {
  let length = prefix.length;
  while (length > 0 && prefix[length - 1] === 0xff) length--;
  const end = Buffer.from(prefix.subarray(0, length));
  if (length > 0) end[length - 1] = (end[length - 1] ?? 0) + 1;
  return end;
}

/**
 * Returns the segment of a hash slot whose range contains the key `from`. An empty key selects the
 * first segment.
 */
export function findSegment(
  hashSlot: Slot,
  rules: readonly PinRule[],
  from: Uint8Array,
): HashSlotSegment {
  let end: Uint8Array | undefined;
  for (const rule of rules) {
    if (Buffer.compare(from, rule.key) < 0) {
      if (end === undefined || Buffer.compare(rule.key, end) < 0) end = rule.key;
    } else if (Buffer.compare(from, pinEndKey(rule)) < 0) {
      return { slot: rule.slot, end: pinEndKey(rule) };
    }
  }
  return { slot: hashSlot, end };
}

/** A set of pins, indexed by hash slot. */
export class Pins {
  private readonly rulesByHashSlot = new Map<Slot, readonly PinRule[]>();

  constructor(rules: Iterable<PinRule>) {
    for (const rule of rules) {
      const hashSlot = slotOf(rule.key);
      this.rulesByHashSlot.set(hashSlot, [...this.listRulesInHashSlot(hashSlot), rule]);
    }
  }

  listRulesInHashSlot(hashSlot: Slot): readonly PinRule[] {
    return this.rulesByHashSlot.get(hashSlot) ?? noPinRules;
  }

  /**
   * Returns the slot that stores a key: the pin that covers the key, or else the key's hash slot.
   */
  findSlot(key: Uint8Array): Slot {
    const hashSlot = slotOf(key);
    if (this.rulesByHashSlot.size === 0) return hashSlot;
    return (
      this.listRulesInHashSlot(hashSlot).find((rule) => pinCoversKey(rule, key))?.slot ?? hashSlot
    );
  }
}
