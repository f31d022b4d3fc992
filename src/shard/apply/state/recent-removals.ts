/**
 * A bounded cache of the revisions of recently removed values. It solves the ABA problem for WATCH:
 * a key that is absent, then set, then deleted must count as changed.
 *
 * Every replica fills this in-memory table while applying the log, and `apply` never reads it. For
 * evicted entries only the highest revision per slot is kept, so a lookup may overestimate a
 * revision but never underestimates it.
 */
import { KiB, toMapKey } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import type { SlotState } from '../../migration/slot-state.js';

/** The limits of one generation of the cache, which keeps two generations. */
export const removalsMax = 4096;
const keyBytesMax = 256 * KiB;

class CacheGeneration {
  readonly byKey = new Map<string, number>();
  readonly bySlot = new Map<Slot, number>();
  keyBytes = 0;
}

export class RecentRemovals {
  private currentGeneration = new CacheGeneration();
  private previousGeneration = new CacheGeneration();
  private readonly evictedMaxBySlot = new Map<Slot, number>();
  private readonly flushedMaxBySlot = new Map<Slot, number>();

  /** Earlier removals are unknown, so each slot's current change number is their upper bound. */
  constructor(states: Iterable<readonly [Slot, SlotState]> = []) {
    for (const [slot, { change }] of states) this.evictedMaxBySlot.set(slot, change);
  }

  add(slot: Slot, key: Uint8Array, revision: number): void {
    if (
      this.currentGeneration.byKey.size >= removalsMax ||
      this.currentGeneration.keyBytes >= keyBytesMax
    ) {
      for (const [each, highest] of this.previousGeneration.bySlot)
        raiseRevision(this.evictedMaxBySlot, each, highest);
      this.previousGeneration = this.currentGeneration;
      this.currentGeneration = new CacheGeneration();
    }
    const { byKey, bySlot } = this.currentGeneration;
    const { size } = byKey;
    raiseRevision(byKey, toSlotMapKey(slot, key), revision);
    raiseRevision(bySlot, slot, revision);
    if (byKey.size > size) this.currentGeneration.keyBytes += key.length;
  }

  /** Records that all values of a slot were removed, none of them newer than `revision`. */
  addAll(slot: Slot, revision: number): void {
    raiseRevision(this.flushedMaxBySlot, slot, revision);
  }

  /** Returns an upper bound for the revision of any value that was removed from this key. */
  findRevision(slot: Slot, key: Uint8Array): number {
    const name = toSlotMapKey(slot, key);
    const revision =
      this.currentGeneration.byKey.get(name) ??
      this.previousGeneration.byKey.get(name) ??
      this.evictedMaxBySlot.get(slot) ??
      0;
    return Math.max(revision, this.flushedMaxBySlot.get(slot) ?? 0);
  }
}

/**
 * Builds a cache key. It includes the slot, because revisions are counted per slot and a key can
 * move to another slot.
 */
function toSlotMapKey(slot: Slot, key: Uint8Array): string {
  return `${slot} ${toMapKey(key)}`;
}

function raiseRevision<K>(revisions: Map<K, number>, key: K, revision: number): void {
  revisions.set(key, Math.max(revision, revisions.get(key) ?? 0));
}
