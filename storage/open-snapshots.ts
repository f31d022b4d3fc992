/**
 * Keeps the open snapshots of the RocksDB engine from seeing a write.
 *
 * A snapshot within one slot saves the old values of what is written there. Pinning iterators would be
 * simpler, but their bounds are those of the whole snapshot. They would walk the tombstones of a deleted
 * neighbouring collection, which takes seconds in reverse. Wider snapshots are pinned.
 */
import { getSlotOrder, isWithinOneSlot } from './keys.js';
import type { EngineOperation } from './operation-list.js';
import type { RocksSnapshot } from './rocks-iterators.js';
import { toKeyText } from './key-text.js';

/** A snapshot whose undo log has reached this size is pinned. */
export const undoLogBytesMax = 32 * 1024 * 1024;

/** Call this before any of the operations takes effect. */
export function preserveSnapshots(
  snapshots: Iterable<RocksSnapshot>,
  operations: readonly EngineOperation[],
  read: (key: Uint8Array) => Uint8Array | undefined,
): void {
  const bySlot = new Map<number, RocksSnapshot[]>();
  for (const snapshot of snapshots) {
    if (!isWithinOneSlot(snapshot.range)) snapshot.holdIterators();
    if (snapshot.holdsIterators) continue;
    const slot = getSlotOrder(snapshot.range.start);
    if (bySlot.get(slot)?.push(snapshot) === undefined) bySlot.set(slot, [snapshot]);
  }
  if (bySlot.size === 0) return;
  for (const { key } of operations) {
    const affected = bySlot
      .get(getSlotOrder(key))
      ?.filter((each) => !each.holdsIterators && each.covers(key));
    if (affected === undefined || affected.length === 0) continue;
    const [text, oldValue] = [toKeyText(key), read(key)];
    for (const snapshot of affected)
      if (snapshot.saveOldValue(text, oldValue) >= undoLogBytesMax) snapshot.holdIterators();
  }
}
