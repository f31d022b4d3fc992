/**
 * Keeps the open snapshots of the RocksDB engine from seeing a write.
 *
 * A snapshot within one slot saves the old values of the written keys in its undo log. A wider snapshot
 * opens RocksDB iterators before the write, and holds them until it is closed. That is simpler, but
 * such iterators span the whole snapshot. A read may then have to skip the tombstones of a neighbouring
 * deleted collection, which takes seconds in reverse. So a wide snapshot also uses its undo log if it
 * has many tombstones and is long-lived, which limits the size of that log.
 */
import { getSlotOrder, isWithinOneSlot } from './keys.js';
import type { EngineOperation } from './operation-list.js';
import type { RocksSnapshot } from './rocks-iterators.js';
import { toKeyText } from './key-text.js';

/** Once its undo log has reached this size, a snapshot stops adding to it, and holds iterators instead. */
export const undoLogBytesMax = 32 * 1024 * 1024;
/** Each long-lived snapshot may have an undo log of this size. */
const smallUndoLogBytes = 64 * 1024;
/** All undo logs that exceed `smallUndoLogBytes` share this budget. */
const sharedUndoLogBytes = 16 * 1024 * 1024;

/** Call this before any of the operations takes effect. */
export function preserveSnapshots(
  snapshots: ReadonlySet<RocksSnapshot>,
  operations: readonly EngineOperation[],
  read: (key: Uint8Array) => Uint8Array | undefined,
): void {
  limitLongLivedSnapshots(snapshots);
  const bySlot = new Map<number, RocksSnapshot[]>();
  const wide: RocksSnapshot[] = [];
  for (const snapshot of snapshots) {
    if (snapshot.holdsIterators) continue;
    if (isWithinOneSlot(snapshot.range)) {
      const slot = getSlotOrder(snapshot.range.start);
      if (bySlot.get(slot)?.push(snapshot) === undefined) bySlot.set(slot, [snapshot]);
    } else if (snapshot.options.isLongLived === true && snapshot.hasManyTombstones)
      wide.push(snapshot);
    else snapshot.holdIterators();
  }
  if (bySlot.size === 0 && wide.length === 0) return;
  for (const { key } of operations) {
    const candidates = bySlot.get(getSlotOrder(key))?.concat(wide) ?? wide;
    if (candidates.length === 0) continue;
    const affected = candidates.filter((each) => !each.holdsIterators && each.covers(key));
    if (affected.length === 0) continue;
    const [text, oldValue] = [toKeyText(key), read(key)];
    for (const snapshot of affected)
      if (snapshot.saveOldValue(text, oldValue) >= undoLogBytesMax) snapshot.holdIterators();
  }
}

/**
 * Bounds the undo logs of long-lived snapshots, of which thousands may be open, by making those
 * with a large log open iterators instead. That would stall the node if the range has many
 * tombstones, so such a snapshot waits until `sharedUndoLogBytes` is used up.
 */
function limitLongLivedSnapshots(snapshots: ReadonlySet<RocksSnapshot>): void {
  let totalBytes = 0;
  for (const snapshot of snapshots) {
    if (snapshot.options.isLongLived !== true || snapshot.undoLogBytes < smallUndoLogBytes)
      continue;
    totalBytes += snapshot.undoLogBytes;
    if (snapshot.holdsIterators) continue;
    if (totalBytes >= sharedUndoLogBytes || !snapshot.hasManyTombstones) snapshot.holdIterators();
  }
}
