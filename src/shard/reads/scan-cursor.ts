/**
 * Encodes scan cursors as version (u8), hash slot (u16), flag (u8) and key. The flag says where to
 * resume: at the slot's start (0), after the key (1) or at the key (2).
 *
 * A cursor never names a pin. Pinned keys keep their order within their hash slot, so a cursor
 * stays valid when keys are pinned or unpinned.
 */
import { asBuffer } from '../../runtime/bytes.js';
import { invalid } from '../../runtime/errors.js';
import { keySuccessor } from '../../slots/pins.js';
import { slot as slotNumber, slotCount, slotOf, type Slot } from '../../slots/slot.js';

const formatVersion = 1;
const headerBytes = 4;

export interface ScanPosition {
  /** The hash slot, even for keys that were split off into a slot of their own (a pin). */
  readonly slot: Slot;
  /** The inclusive lower bound of the remaining keys; empty at the start of the slot. */
  readonly from: Uint8Array;
}

export function encodeCursor({ slot, from }: ScanPosition): Uint8Array {
  // Encode a key's immediate successor as "after the key" (flag 1), and any other position as
  // "at the key" (flag 2).
  const isAfterKey = from.at(-1) === 0 && from.length > 1;
  const key = isAfterKey ? from.subarray(0, -1) : from;
  const bytes = Buffer.alloc(headerBytes + key.length);
  bytes[0] = formatVersion;
  bytes.writeUInt16BE(slot, 1);
  bytes[3] = from.length === 0 ? 0 : isAfterKey ? 1 : 2;
  bytes.set(key, headerBytes);
  return bytes;
}

/** Decodes a cursor. Throws KV_INVALID if it is malformed. */
export function decodeCursor(cursor: Uint8Array): ScanPosition {
  const bytes = asBuffer(cursor);
  const slot = bytes.length >= headerBytes ? bytes.readUInt16BE(1) : slotCount;
  if (bytes[0] !== formatVersion || slot >= slotCount || (bytes[3] ?? 3) > 2) {
    throw invalid('cursor: not a cursor of this version: start the scan again without one');
  }
  const key = bytes.subarray(headerBytes);
  const from = bytes[3] === 1 ? keySuccessor(key) : bytes[3] === 2 ? key : new Uint8Array();
  return { slot: slotNumber(slot), from };
}

export interface ScanStart {
  /** Only keys that start with these bytes are scanned. */
  readonly prefix?: Uint8Array;
  readonly slot: Slot | undefined;
  readonly cursor: Uint8Array | undefined;
  readonly afterKey: Uint8Array | undefined;
}

/**
 * Returns the start of a scan: its cursor, the position after `afterKey`, or the first slot. Throws
 * KV_INVALID if that lies outside the requested slot.
 */
export function findScanStart({
  prefix = new Uint8Array(),
  slot,
  cursor,
  afterKey,
}: ScanStart): ScanPosition {
  const position =
    cursor !== undefined
      ? decodeCursor(cursor)
      : afterKey === undefined
        ? { slot: undefined, from: new Uint8Array() }
        : { slot: slotOf(afterKey), from: keySuccessor(afterKey) };
  const start = position.slot ?? slot ?? slotNumber(0);
  if (slot !== undefined && start !== slot) {
    throw invalid(
      `the scan asks for slot ${slot}, its cursor continues in slot ${start}: send the slot of the first page`,
    );
  }
  // Skip ahead to the prefix, since no matching key sorts before it.
  return { slot: start, from: Buffer.compare(position.from, prefix) < 0 ? prefix : position.from };
}
