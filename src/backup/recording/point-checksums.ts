/**
 * Decides which of the shards' content checksums a restore point stores. A shard only adjusts a checksum
 * with each write, so one that damage has made wrong stays wrong, and would fail every later point.
 *
 * Invariant: a point stores a slot's checksum only if the newest backup has found that checksum
 * equal to the one of the slot's records, and no replica has been found damaged since.
 */
import type { ClusterCut } from '../cut/cut.js';
import { findHashSlot, listUnconfirmedSlots, type Manifest } from '../format/manifest.js';
import { isSameSlotState, type PointSlot } from '../format/slot-table.js';
import type { PointState } from '../points/point-state.js';
import { toPointSlot } from './point-plan.js';

/** What the newest backup has found out about the shards' checksums. */
export interface Confirmation {
  readonly takenMs: number;
  /** The hash slots whose checksums, or those of their pins, were wrong or could not be compared. */
  readonly unconfirmed: ReadonlySet<number>;
}

export function toConfirmation(manifest: Manifest): Confirmation {
  return { takenMs: manifest.takenMs, unconfirmed: new Set(listUnconfirmedSlots(manifest)) };
}

/** Returns the states of a cut's slots, with the checksums that can be relied on. */
export function describeSlots(
  { slots, checks }: ClusterCut,
  previous: PointState | undefined,
  confirmation: Confirmation | undefined,
): readonly PointSlot[] {
  if (confirmation === undefined || confirmation.takenMs < (checks?.lastDamageMs ?? 0))
    return slots.map(toPointSlot);
  return slots.map((each) => {
    const slot = toPointSlot(each);
    if (confirmation.unconfirmed.has(findHashSlot(slot))) return slot;
    const before = previous?.slots.get(slot.slot);
    // A slot that has not changed keeps its checksum under a leader that reports none.
    const sum =
      each.metadata.contentSum ?? (isSameSlotState(slot, before) ? before?.sum : undefined);
    return sum === undefined ? slot : { ...slot, sum };
  });
}
