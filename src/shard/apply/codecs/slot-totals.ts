/** Adds up stored records as `apply` does, for whatever compares them with the totals of their slot. */
import { KeyKind, type SlotInstance } from '../../../../storage/keys.js';
import { addChecksum, computeRecordChecksum } from './content-checksum.js';

export interface Totals {
  keys: number;
  checksum: number;
}

export type SlotTotals = SlotInstance & Readonly<Totals>;

/** The totals cover no index, and no bookkeeping of a migration. */
export function isCounted(kind: number): boolean {
  return kind <= KeyKind.garbage && kind !== KeyKind.expiry && kind !== KeyKind.score;
}

export function addToTotals(
  totals: Totals,
  { kind, userKey }: { readonly kind: number; readonly userKey: Uint8Array },
  stored: Uint8Array,
): void {
  if (!isCounted(kind)) return;
  totals.checksum = addChecksum(totals.checksum, computeRecordChecksum(kind, userKey, stored));
  if (kind === KeyKind.value) totals.keys++;
}
