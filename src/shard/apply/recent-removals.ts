/**
 * The revisions of the values that were removed lately, so that WATCH notices a key that came and went (rule D67).
 *
 * Every replica keeps this table in memory while it applies the log, and `apply` never reads it. It is bounded: of older
 * removals only the highest revision of each slot is kept. So an answer may be too high, and is never too low.
 */
import { KiB } from '../../bytes.js';
import type { Slot } from '../../slots/slot.js';
import type { SlotState } from '../migration/slot-state.js';
import { toMapKey } from '../values/packed.js';

/** Limits of one generation. The table has two. */
export const removalsMax = 4096;
const keyBytesMax = 256 * KiB;

class Generation {
  readonly byKey = new Map<string, number>();
  readonly bySlot = new Map<Slot, number>();
  keyBytes = 0;
}

export class RecentRemovals {
  private newer = new Generation();
  private older = new Generation();
  private readonly evictedMaxBySlot = new Map<Slot, number>();

  /** `states` are those that were loaded from the engine: what was removed before them is unknown. */
  constructor(states: Iterable<readonly [Slot, SlotState]> = []) {
    for (const [slot, { change }] of states) this.evictedMaxBySlot.set(slot, change);
  }

  add(slot: Slot, key: Uint8Array, revision: number): void {
    if (this.newer.byKey.size >= removalsMax || this.newer.keyBytes >= keyBytesMax) {
      for (const [each, highest] of this.older.bySlot)
        raiseRevision(this.evictedMaxBySlot, each, highest);
      this.older = this.newer;
      this.newer = new Generation();
    }
    const { byKey, bySlot } = this.newer;
    const { size } = byKey;
    raiseRevision(byKey, toSlotMapKey(slot, key), revision);
    raiseRevision(bySlot, slot, revision);
    if (byKey.size > size) this.newer.keyBytes += key.length;
  }

  /** No value that was removed from this key had a higher revision. */
  findRevision(slot: Slot, key: Uint8Array): number {
    const name = toSlotMapKey(slot, key);
    return (
      this.newer.byKey.get(name) ??
      this.older.byKey.get(name) ??
      this.evictedMaxBySlot.get(slot) ??
      0
    );
  }
}

/** Revisions count by slot, and a pin gives a key another slot. */
function toSlotMapKey(slot: Slot, key: Uint8Array): string {
  return `${slot} ${toMapKey(key)}`;
}

function raiseRevision<K>(revisions: Map<K, number>, key: K, revision: number): void {
  revisions.set(key, Math.max(revision, revisions.get(key) ?? 0));
}
