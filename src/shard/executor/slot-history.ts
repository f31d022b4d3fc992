/**
 * Lets WATCH detect that an absent key was created and removed again (the ABA problem).
 * WATCH records the slot's position, and EXEC looks for a removed or expired value with a later
 * revision.
 */
import type { Slot } from '../../slots/slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import type { SlotState } from '../migration/slot-state.js';
import type { SlotHistory } from '../values/keyspace.js';

export function createSlotHistory(
  { removals }: ShardMachine,
  slot: Slot,
  { epoch, lastPin, change }: SlotState,
): SlotHistory {
  // Report a change whenever the key may have moved to another shard or slot, because removals
  // there are unknown to this replica.
  const describeLocation = (): string => `${slot}:${epoch}:${lastPin}`;
  return {
    position: () => `${describeLocation()}@${change}`,
    hadValueSince: (position, key, storedRevision) => {
      const [watchedLocation, watchedChange] = position.split('@');
      const revision = Math.max(storedRevision, removals.findRevision(slot, key));
      return watchedLocation !== describeLocation() || revision > Number(watchedChange);
    },
  };
}

/** Returns the `lastPin` of the slot state from which a position was made. */
export function readLastPin(position: string): number {
  return Number.parseInt(position.slice(position.lastIndexOf(':') + 1), 10);
}
