/**
 * Maps a key to its hash slot: CRC16 (XMODEM) of the key, modulo 16384. If the key has a non-empty
 * hash tag, which is the text between the first `{` and the next `}`, only the tag is hashed. So
 * `a{x}` and `b{x}` share a slot. Redis Cluster uses the same function.
 */

/**
 * A hash slot (0 to 16383), or a pin (16384 and up), which is a dedicated slot for one key or
 * prefix. See pins.ts.
 */
export type Slot = number & { readonly __brand: 'Slot' };

export const slotCount = 16384;
/**
 * The highest slot number that a pin can have. The two numbers above it are reserved for a
 * replica's internal keys.
 */
export const pinSlotMax = 65533;

const openBrace = 0x7b;
const closeBrace = 0x7d;
const crc16Polynomial = 0x1021;

/** The CRC16 lookup table, with one entry for each byte value. */
const crc16Table = Uint16Array.from({ length: 256 }, (_, byte) => {
  let crc = byte << 8;
  for (let bit = 0; bit < 8; bit++) crc = (crc << 1) ^ ((crc & 0x8000) === 0 ? 0 : crc16Polynomial);
  return crc & 0xffff;
});

/** A placeholder for the key of a request that has none. */
export const noKey: Uint8Array = new Uint8Array();

/** Returns the hash slot of a non-empty key. */
export function slotOf(key: Uint8Array): Slot {
  // For a short key, a loop is faster than `indexOf`, which calls into Node's native code.
  let open = 0;
  while (open < key.length && key[open] !== openBrace) open++;
  const close = open === key.length ? -1 : key.indexOf(closeBrace, open + 1);
  const tagged = close > open + 1;
  const crc = tagged ? crc16(key, open + 1, close) : crc16(key, 0, key.length);
  return (crc % slotCount) as Slot;
}

function crc16(bytes: Uint8Array, from: number, to: number): number {
  let crc = 0;
  for (let at = from; at < to; at++) {
    crc = ((crc << 8) & 0xffff) ^ (crc16Table[(crc >> 8) ^ (bytes[at] ?? 0)] ?? 0);
  }
  return crc;
}

/** Converts a number to a hash slot. Throws RangeError outside 0 to 16383. */
export function slot(value: number): Slot {
  if (!Number.isInteger(value) || value < 0 || value >= slotCount) {
    throw new RangeError(`slot must be an integer from 0 to ${slotCount - 1}, got ${value}`);
  }
  return value as Slot;
}

/** Converts a number to a hash slot or pin. Throws RangeError outside 0 to 65533. */
export function toSlotOrPin(value: number): Slot {
  if (!Number.isInteger(value) || value < 0 || value > pinSlotMax)
    throw new RangeError(`slot must be an integer from 0 to ${pinSlotMax}, got ${value}`);
  return value as Slot;
}

/**
 * Returns `pinSlot`, which comes from a routing error, if it is in the range of slot numbers for
 * pinned keys. Returns `otherwise` if not. Never throws.
 */
export function pinSlotOr<T extends Slot | undefined>(
  pinSlot: number | undefined,
  otherwise: T,
): Slot | T {
  const isPinned = pinSlot !== undefined && pinSlot >= slotCount && pinSlot <= pinSlotMax;
  return isPinned ? (pinSlot as Slot) : otherwise;
}
