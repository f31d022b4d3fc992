/**
 * A consistent cut of the primary, which tells a planned promotion where the logs end. Each leader
 * confirms its part with a quorum, so the cut has every write that was acknowledged before it began.
 *
 * Invariant: a point that has reached the cut has all writes of the cut. No clock is involved.
 */
import assert from 'node:assert/strict';
import { takeClusterSnapshot, type ClusterAccess } from '../cut/cut.js';
import { findHashSlot } from '../format/manifest.js';
import type { ShardPosition } from '../format/point-file.js';
import type { PointSlot } from '../format/slot-table.js';
import type { PointState } from '../points/point-state.js';
import { toManifestEntry } from '../writing/write-backup.js';

/** An attempt fails if it coincides with the cut of a restore point, so there are more than for a backup. */
const cutAttemptsMax = 8;

type SlotEnd = Pick<PointSlot, 'slot' | 'pin' | 'change'>;

export interface PrimaryCut {
  readonly shards: readonly ShardPosition[];
  readonly slots: readonly SlotEnd[];
}

/**
 * Log indexes can be compared only within one generation of one shard, and a split or a merge changes
 * the shards. So the change numbers are compared too, which travel with their slots and never decrease.
 */
export function hasReached({ point, slots }: PointState, cut: PrimaryCut): boolean {
  const positions = new Map(point.shards.map((position) => [position.shard, position]));
  const hasLog = ({ shard, generation, index }: ShardPosition): boolean => {
    const own = positions.get(shard);
    return own === undefined || (own.generation === generation && own.index >= index);
  };
  const hasChanges = (slot: SlotEnd): boolean => {
    const own = slots.get(slot.slot);
    // Without the pin, its keys are in their hash slot. Another pin may have taken its number.
    const isSame = own?.pin?.key === slot.pin?.key && own?.pin?.isPrefix === slot.pin?.isPrefix;
    return ((isSame ? own : slots.get(findHashSlot(slot)))?.change ?? 0) >= slot.change;
  };
  return cut.shards.every(hasLog) && cut.slots.every(hasChanges);
}

/** Pauses the primary's writes as briefly as a restore point does. */
export async function takePrimaryCut(access: ClusterAccess): Promise<PrimaryCut> {
  const limits = { attemptsMax: cutAttemptsMax, view: { forPoint: true } };
  const cut = await takeClusterSnapshot(access, false, limits);
  await cut.close();
  return {
    shards: cut.snapshots.map(({ shard, journal, logTimeMs }) => {
      assert(journal, 'a cluster that has restore points reports its log positions');
      return { shard, generation: journal.generation, index: journal.appliedIndex, logTimeMs };
    }),
    slots: cut.slots.map(({ metadata }) => toManifestEntry(metadata)),
  };
}
