/**
 * Maps scan positions (a slot and a key in it) to the numeric cursors of SCAN.
 *
 * Clients expect a number, which is too small to hold a key. A cursor therefore has two parts: the
 * hash slot, and a hash of the key and of the slots that the scan covers. The node remembers the
 * positions of its most recent cursors. For any other cursor, the node searches the slot for a key
 * with that hash. If no key matches, the scan restarts that slot and covers all later slots. SCAN
 * may then return a key twice, but never skips one.
 */
import { createHash } from 'node:crypto';
import { encodeCursor, type ScanPosition } from '../../shard/reads/scan-cursor.js';
import { slot, slotCount, type Slot } from '../../slots/slot.js';
import { countSlots, formatSpans, type SlotSpan } from '../../slots/slot-spans.js';

const cursorHashBits = 38;
const cursorsPerSlot = 2 ** cursorHashBits;
const rememberedCursorsMax = 10_000;

/** The storage cursor at which a scan resumes, and the slots that the scan covers. */
export interface ScanState {
  readonly cursor: Uint8Array | undefined;
  readonly slots: readonly SlotSpan[];
}

export class ScanCursors {
  private readonly statesByCursor = new Map<number, ScanState>();

  issueCursor(position: ScanPosition, slots: readonly SlotSpan[]): number {
    const cursor = createCursorEncoder(slots)(position);
    this.statesByCursor.delete(cursor);
    this.statesByCursor.set(cursor, { cursor: encodeCursor(position), slots });
    const [oldest] = this.statesByCursor.keys();
    if (this.statesByCursor.size > rememberedCursorsMax && oldest !== undefined)
      this.statesByCursor.delete(oldest);
    return cursor;
  }

  /**
   * Returns the state of a recent cursor, or undefined if this node does not remember the cursor.
   */
  find(cursor: number): ScanState | undefined {
    return this.statesByCursor.get(cursor);
  }
}

/** Returns the hash slot that a cursor encodes, or undefined if the cursor is out of range. */
export function decodeCursorSlot(cursor: number): Slot | undefined {
  const slotIndex = Math.floor(cursor / cursorsPerSlot);
  return slotIndex < slotCount ? slot(slotIndex) : undefined;
}

/**
 * Returns a function that maps positions in a scan of these slots to cursors. No cursor is 0,
 * because 0 ends a scan.
 */
export function createCursorEncoder(
  slots: readonly SlotSpan[],
): (position: ScanPosition) => number {
  const salt = countSlots(slots) === slotCount ? '' : sha1(formatSpans(slots));
  return (position) => {
    const hash = sha1(salt, position.from).readUIntBE(0, 5) % cursorsPerSlot;
    return position.slot * cursorsPerSlot + Math.max(1, hash);
  };
}

function sha1(first: string | Uint8Array, second: string | Uint8Array = ''): Buffer {
  return createHash('sha1').update(first).update(second).digest();
}
