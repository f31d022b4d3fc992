/**
 * Decides what an incremental backup writes again instead of sharing it with its base, like the
 * segment cleaner of a log-structured file system. Garbage accumulates at two levels:
 *
 * - A slot is stored as a chain: a whole copy, followed by increments. Records that an increment has
 *   replaced are garbage. Cleaning writes a new whole copy.
 * - A pack (a data file) consists of extents, which are byte ranges. Those that no chain uses are
 *   garbage. Cleaning moves the others to a new pack. It does not copy their slots again, because
 *   one small increment may belong to a slot that holds a whole database.
 *
 * Each level is cleaned once it is more than half garbage, so cleaning frees more than it writes,
 * and a backup's packs have at most about four times the size of its records. Less garbage
 * is cleaned once per `cleaningPeriodMs`, so new backups lack a deleted value after two periods.
 */
import { listExtents, type ManifestSlot, type Pack } from '../format/manifest.js';
import { saltBytes } from '../format/packs.js';
import { isDue, isPackDue, type RunInterval } from '../format/rotation.js';

/**
 * Every chain and pack with any garbage is cleaned this often. A shorter period would put more
 * copies of rarely changed data into the retained backups.
 */
const cleaningPeriodMs = 14 * 86_400_000;
/** The slots of group 0 are copied whole after this many increments, and each later group after one more. */
const shortestChainLimit = 16;
/** The slots form this many groups, so that no single backup has to copy them all. */
const slotGroups = 16;
/** A group has this many consecutive slots, because those are stored in the same packs. */
const slotsPerGroup = 1024;
/** Packs below this share of the full size are merged, because every manifest lists each of them. */
const smallPackShare = 1 / 16;

function findSlotGroup(slot: number): number {
  return Math.floor(slot / slotsPerGroup) % slotGroups;
}

/** Returns false if a chain has reached its limit of 16 to 31 increments. */
export function canExtendChain({ slot, increments = [] }: ManifestSlot): boolean {
  return increments.length < shortestChainLimit + findSlotGroup(slot);
}

/** Returns true if a slot must be copied whole, even if it has not changed. */
export function needsCleaning(
  { slot, bytes, obsoleteBytes = 0 }: ManifestSlot,
  interval: RunInterval,
): boolean {
  const phaseMs = (findSlotGroup(slot) * cleaningPeriodMs) / slotGroups;
  return obsoleteBytes > (isDue(phaseMs, cleaningPeriodMs, interval) ? 0 : bytes);
}

/** Returns the indexes of the shared packs whose extents a backup with these slots must move. */
export function choosePacksToRewrite(
  sharedPacks: readonly (readonly [index: number, Pack])[],
  slots: readonly ManifestSlot[],
  interval: RunInterval,
  packBytesMax: number,
): ReadonlySet<number> {
  const usedBytes = new Map<number, number>();
  for (const [index, , length] of slots.flatMap(listExtents))
    usedBytes.set(index, (usedBytes.get(index) ?? 0) + length);
  const [wasteful, small]: [number[], number[]] = [[], []];
  for (const [index, { sha256, bytes }] of sharedPacks) {
    const used = usedBytes.get(index) ?? 0;
    const hasTurn = isPackDue(sha256, cleaningPeriodMs, interval);
    if (bytes - saltBytes - used > (hasTurn ? 0 : used)) wasteful.push(index);
    else if (hasTurn && bytes < smallPackShare * packBytesMax) small.push(index);
  }
  // A single small pack has nothing to be merged with.
  return new Set(wasteful.length + small.length > 1 ? [...wasteful, ...small] : wasteful);
}
