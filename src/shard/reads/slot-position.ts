/** A slot position identifies a version of a slot's state. Session tokens consist of such positions. */
import type { Slot } from '../../slots/slot.js';

export interface SlotPosition {
  readonly slot: Slot;
  readonly epoch: number;
  /** The slot's change number. */
  readonly revision: number;
  /**
   * The log time that a replica must also have reached, or 0 for any. Expiry hides a key before a
   * change removes it, so with the revision alone an expired key could reappear.
   */
  readonly logTimeMs: number;
}

/**
 * Returns true if every component of `position` is at least that of `wanted`. Epoch and revision
 * never decrease, even across migrations.
 */
export function hasReached(
  position: Omit<SlotPosition, 'slot'>,
  wanted: Omit<SlotPosition, 'slot'>,
): boolean {
  return (
    position.epoch >= wanted.epoch &&
    position.revision >= wanted.revision &&
    position.logTimeMs >= wanted.logTimeMs
  );
}

/** Merges a position into `positions`, keeping the maximum of each component. */
export function mergePosition(
  positions: Map<Slot, SlotPosition>,
  { slot, epoch, revision, logTimeMs }: SlotPosition,
): void {
  const known = positions.get(slot);
  positions.set(slot, {
    slot,
    epoch: Math.max(epoch, known?.epoch ?? 0),
    revision: Math.max(revision, known?.revision ?? 0),
    logTimeMs: Math.max(logTimeMs, known?.logTimeMs ?? 0),
  });
}
