/**
 * Finds one key in each of some slots. The calls of a transaction name keys and not slots, so a job
 * that needs whole slots asks for these keys. They need not exist.
 */
import { pinCoversKey, type PinRule } from './pins.js';
import { slotCount, slotOf, type Slot } from './slot.js';

/** The pins as a node knows them. */
export interface KnownPins {
  readonly rules: readonly PinRule[];
  /** The number of the next pin. Any earlier pin that `rules` lacks has been removed. */
  readonly next: number;
}

export const noPins: KnownPins = { rules: [], next: slotCount };

/** Holds a two-byte key for each hash slot. It is built on first use. */
let shortKeys: Buffer | undefined;

/** CRC16 maps the 65,536 keys of two bytes to different values, so every slot has four of them. */
function buildShortKeys(): Buffer {
  const keys = Buffer.alloc(2 * slotCount);
  const key = Buffer.alloc(2);
  for (let n = 0; n < 2 ** 16; n++) {
    key.writeUInt16BE(n);
    keys.writeUInt16BE(n, 2 * slotOf(key));
  }
  return keys;
}

/** Returns a key that the hash slot itself stores, and none of the pins. */
export function findUnpinnedKey(hashSlot: Slot, pins: readonly PinRule[]): Uint8Array {
  shortKeys ??= buildShortKeys();
  let key = shortKeys.subarray(2 * hashSlot, 2 * hashSlot + 2);
  const isPinned = (): boolean => pins.some((pin) => pinCoversKey(pin, key));
  // A leading zero byte does not change the CRC. The key has no tag, so no pinned prefix covers it.
  while (isPinned()) key = Buffer.concat([Buffer.of(0), key]);
  return key;
}
