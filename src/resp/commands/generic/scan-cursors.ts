/**
 * Cursors of SCAN. Clients want a number, which cannot hold a key: it has the hash slot, and a hash of the place in it and
 * of the slots that the scan covers. The node remembers both for the latest numbers that it gave out. For others it looks
 * for the key in its slot. If none matches, it begins that slot again and covers all slots behind it: a key may come twice
 * then, and none is left out.
 */
import { createHash } from 'node:crypto';
import { encodeCursor, type ScanPosition } from '../../../shard/scan-cursor.js';
import { slot, slotCount, type Slot } from '../../../slots/slot.js';
import { countSlots, formatSpans, type SlotSpan } from '../../../slots/slot-spans.js';

const hashBits = 38;
const hashRange = 2 ** hashBits;
const rememberedMax = 10_000;

/** Where a scan continues. */
export interface ScanPlace {
  readonly cursor: Uint8Array | undefined;
  readonly slots: readonly SlotSpan[];
}

export class ScanCursors {
  private readonly places = new Map<number, ScanPlace>();

  give(position: ScanPosition, slots: readonly SlotSpan[]): number {
    const cursor = cursorNumbers(slots)(position);
    this.places.delete(cursor);
    this.places.set(cursor, { cursor: encodeCursor(position), slots });
    const [oldest] = this.places.keys();
    if (this.places.size > rememberedMax && oldest !== undefined) this.places.delete(oldest);
    return cursor;
  }

  /** Undefined: the number is not remembered. */
  find(cursor: number): ScanPlace | undefined {
    return this.places.get(cursor);
  }
}

/** Undefined for a number that no scan gives out. */
export function slotOfCursor(cursor: number): Slot | undefined {
  const place = Math.floor(cursor / hashRange);
  return place < slotCount ? slot(place) : undefined;
}

/** Returns the function that numbers the positions in a scan of these slots. It never gives 0, which ends a scan. */
export function cursorNumbers(slots: readonly SlotSpan[]): (position: ScanPosition) => number {
  const salt = countSlots(slots) === slotCount ? '' : sha1(formatSpans(slots));
  return (position) => {
    const hash = sha1(salt, position.from).readUIntBE(0, 5) % hashRange;
    return position.slot * hashRange + Math.max(1, hash);
  };
}

function sha1(first: string | Uint8Array, second: string | Uint8Array = ''): Buffer {
  return createHash('sha1').update(first).update(second).digest();
}
