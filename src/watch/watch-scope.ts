/** Decides how the marks in a shard's history (slot moves, pins and flushes) affect the keys of one watch. */
import type { FlushMark, Mark, TransferMark } from '../shard/history/shard-event.js';
import { getDatabasePrefix } from '../slots/databases.js';
import { pinCoversKey, pinsOverlap, type PinRule } from '../slots/pins.js';
import { slotOf, type Slot } from '../slots/slot.js';
import type { WatchedKeys } from './watch-types.js';

/** Returns true if a flush may have deleted watched keys, which lie in `hashSlot` if it is known. */
export function isFlushed(mark: FlushMark, keys: WatchedKeys, hashSlot: Slot | undefined): boolean {
  const database = toRule({ key: getDatabasePrefix(mark.database), prefix: true });
  return (
    pinsOverlap(database, toRule(keys)) &&
    mark.hashSlots.some(
      ({ first, last }) => hashSlot === undefined || (first <= hashSlot && hashSlot <= last),
    )
  );
}

/**
 * Returns true if the mark ends the migration of a pin (a key or prefix that is placed apart from
 * its hash slot), and the watch covers none of that pin's keys.
 */
export function activatesOtherPin(mark: Mark, keys: WatchedKeys): boolean {
  return mark.kind === 'activate' && mark.pin !== undefined && !pinsOverlap(mark.pin, toRule(keys));
}

export type SlotMove =
  /** The keys are in `slot`, on the same shard. */
  | { readonly kind: 'stays'; readonly slot: Slot }
  | { readonly kind: 'leaves'; readonly handover: TransferMark }
  /** A pin has taken some of the keys, so that no single slot holds them any more. */
  | { readonly kind: 'divided' };

/** Returns what the marks of one log entry do to the slot that holds all keys of a watch. */
export function followSlot(marks: readonly Mark[], keys: WatchedKeys, before: Slot): SlotMove {
  let slot = before;
  for (const mark of marks) {
    if (mark.kind === 'handover' && mark.slot === slot) return { kind: 'leaves', handover: mark };
    if (mark.kind === 'unpin' && mark.pin.slot === slot) slot = mark.hashSlot;
    if (mark.kind !== 'pin' || mark.hashSlot !== slot || !pinsOverlap(mark.pin, toRule(keys)))
      continue;
    const takesAll = pinCoversKey(mark.pin, keys.key) && (mark.pin.isPrefix || !keys.prefix);
    if (!takesAll) return { kind: 'divided' };
    slot = mark.pin.slot;
  }
  return { kind: 'stays', slot };
}

function toRule({ key, prefix }: Pick<WatchedKeys, 'key' | 'prefix'>): PinRule {
  return { slot: slotOf(key), key, isPrefix: prefix };
}
