/**
 * Restricts a scan to one slot if its prefix contains a complete hash tag, because all matching keys
 * are in that slot.
 */
import { findPrefixSlot } from './key-interval.js';
import { noKey, slotOf, type Slot } from './slot.js';

interface ScanBounds {
  readonly prefix?: Uint8Array | undefined;
  readonly cursor?: Uint8Array | undefined;
  readonly afterKey?: Uint8Array | undefined;
}

/**
 * Returns the only slot that a scan has to read, if there is one. A scan that may resume in another
 * slot stays unrestricted, because nodes reject a start outside the requested slot.
 */
export function findOnlySlot({
  prefix = noKey,
  cursor = noKey,
  afterKey = noKey,
}: ScanBounds): Slot | undefined {
  if (cursor.length > 0) return undefined;
  const slot = findPrefixSlot(prefix);
  return afterKey.length === 0 || slotOf(afterKey) === slot ? slot : undefined;
}
