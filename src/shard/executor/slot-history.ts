/**
 * Tells whether a key that has no value had one since an earlier moment (rule D67). WATCH takes the position of the slot,
 * and EXEC asks for values with a later revision: among those that were removed, and those that have expired.
 */
import type { Slot } from '../../slots/slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import type { SlotState } from '../migration/slot-state.js';
import type { SlotHistory } from '../values/keyspace.js';

export function openHistory(
  { removals }: ShardMachine,
  slot: Slot,
  { epoch, lastPin, change }: SlotState,
): SlotHistory {
  // After a migration or a pin, the key may have been written in a place whose removals are not known here.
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
