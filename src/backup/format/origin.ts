/**
 * Decides whether two backups come from the same cluster. The cluster id is not enough,
 * because seeds that have lost their disks create a new, empty cluster with the same id.
 */
import { slotCount } from '../../slots/slot.js';

/** What a manifest or a cut says about the cluster that it was taken from. */
export interface Origin {
  readonly clusterId: string;
  readonly identity?: string;
  readonly slots: readonly { readonly slot: number; readonly change: number }[];
}

/**
 * Compares the identities. Versions before 0.4.0 stored none, so their backups are judged by the
 * change numbers of the hash slots, which never decrease within one cluster. That detects a
 * new cluster until it has overtaken the old one in every slot.
 */
export function isSameCluster(earlier: Origin, later: Origin): boolean {
  if (earlier.clusterId !== later.clusterId) return false;
  if (earlier.identity !== undefined && later.identity !== undefined)
    return earlier.identity === later.identity;
  const changes = new Map(later.slots.map(({ slot, change }) => [slot, change]));
  // A pin's slot disappears when its keys are unpinned.
  const hashSlots = earlier.slots.filter(({ slot }) => slot < slotCount);
  return hashSlots.every(({ slot, change }) => (changes.get(slot) ?? 0) >= change);
}
