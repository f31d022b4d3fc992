/**
 * Decides how a restore point stores each changed slot: as the records that the shard's key journal
 * lists, or as a whole copy. A slot that has moved from shard 1 to shard 2 is copied, for example,
 * because neither journal has all of its changes.
 */
import type { JournalInView } from '../../../proto/messages.js';
import { sumBy } from '../../runtime/collections.js';
import { Unhealthy } from '../../runtime/command-errors.js';
import type { ChosenSlot } from '../cut/cut-slots.js';
import { findHashSlot } from '../format/manifest.js';
import type { OpenSnapshot } from '../cut/open-snapshots.js';
import type { ShardPosition } from '../format/point-file.js';
import type { PointState } from '../points/point-state.js';
import { isSameSlotState, type PointSlot } from '../format/slot-table.js';
import { toManifestEntry } from '../writing/write-backup.js';

export type CutSlot = ChosenSlot<OpenSnapshot>;

/** A plan lists the slots that a point stores, in ascending order. All other slots are unchanged. */
export interface PointPlan {
  readonly journaled: readonly CutSlot[];
  readonly copied: readonly CutSlot[];
}

/**
 * Plans the point that follows `previous`. `journalStarts` has the log index of the previous point
 * for each shard whose journal is complete since then.
 */
export function planPoint(
  previous: PointState['slots'],
  slots: readonly CutSlot[],
  journalStarts: ReadonlyMap<number, number>,
): PointPlan {
  const changed = slots.filter((each) => hasChanged(toPointSlot(each), previous));
  const present = new Set(slots.map(({ state }) => state.slot));
  const removed = [...previous.values()].filter(({ slot }) => !present.has(slot));
  const unlisted = changed.filter((each) => !isInJournal(each, previous, journalStarts));
  // A hash slot and its pins (separate slots for hot keys) are copied together, because keys move between them.
  const hashSlots = new Set([...removed, ...unlisted.map(toPointSlot)].map(findHashSlot));
  const isCopied = (each: CutSlot): boolean => hashSlots.has(findHashSlot(toPointSlot(each)));
  return { journaled: changed.filter((each) => !isCopied(each)), copied: slots.filter(isCopied) };
}

/** A slot that has only migrated counts as unchanged, so that a split does not copy idle data. */
function hasChanged(now: PointSlot, previous: PointState['slots']): boolean {
  const before = previous.get(now.slot);
  return !isSameSlotState(now, before && { ...before, shard: now.shard, epoch: now.epoch });
}

/**
 * A journal has all changes of a slot only if one shard has held that slot at one epoch since the
 * previous point, and has not replaced its records as a whole.
 */
function isInJournal(
  { state, snapshot }: CutSlot,
  previous: PointState['slots'],
  journalStarts: ReadonlyMap<number, number>,
): boolean {
  const before = previous.get(state.slot);
  const start = journalStarts.get(snapshot.shard);
  const hasStayed = before?.shard === snapshot.shard && before.epoch === state.epoch;
  return hasStayed && start !== undefined && (state.replacedIndex ?? 0) <= start;
}

/** Returns the log index of the previous point for each shard whose journal reaches back to it. */
export function findJournalStarts(
  previous: readonly ShardPosition[],
  snapshots: readonly OpenSnapshot[],
): Map<number, number> {
  const journals = new Map(snapshots.map((snapshot) => [snapshot.shard, requireJournal(snapshot)]));
  const usable = previous.filter(({ shard, index, generation }) => {
    const journal = journals.get(shard);
    return (
      journal?.generation === generation && journal.floor <= index && index <= journal.appliedIndex
    );
  });
  return new Map(usable.map(({ shard, index }) => [shard, index]));
}

/**
 * Returns true if a shard's Raft log is not the one from which the previous point was taken, as after all
 * disks were restored from a snapshot. Such a log reuses indexes and terms, so this function compares
 * log times. The new history begins with an election, and the log times around that term's first command do
 * not fit the index and the time that the point has recorded.
 */
export function hasLogDiverged(
  { index, generation, logTimeMs }: ShardPosition,
  snapshot: OpenSnapshot,
): boolean {
  const journal = requireJournal(snapshot);
  if (journal.generation !== generation) return false;
  if (journal.appliedIndex < index || snapshot.logTimeMs < logTimeMs) return true;
  return journal.termStarts.some((start) =>
    start.index <= index ? start.afterMs > logTimeMs : start.beforeMs < logTimeMs,
  );
}

/**
 * Returns whether a slot's state proves that its journal lacks a change. `hasRecords` says whether the
 * journal has named any record of the slot.
 */
export function contradictsJournal(
  { metadata, state }: CutSlot,
  before: PointSlot | undefined,
  hasRecords: boolean,
): boolean {
  if (before === undefined) return false;
  if (state.change < before.change) return true;
  const hasOtherSum =
    before.sum !== undefined && before.sum !== (metadata.contentSum ?? before.sum);
  return !hasRecords && (hasOtherSum || state.keys !== before.keys);
}

export function toPointSlot({ metadata, state, snapshot }: CutSlot): PointSlot {
  const { slot, epoch, change, shardSum } = metadata;
  const row = { slot, shard: snapshot.shard, epoch, change, shardSum, keys: state.keys ?? 0 };
  const pin = metadata.pin && toManifestEntry(metadata).pin;
  return pin === undefined ? row : { ...row, pin };
}

export function toShardPosition(snapshot: OpenSnapshot): ShardPosition {
  const { appliedIndex: index, generation } = requireJournal(snapshot);
  return { shard: snapshot.shard, index, generation, logTimeMs: snapshot.logTimeMs };
}

export function countBytes(slots: readonly CutSlot[]): number {
  return sumBy(slots, ({ state }) => state.bytes ?? 0);
}

export function requireJournal({ journal, address }: OpenSnapshot): JournalInView {
  if (journal) return journal;
  throw new Unhealthy(
    `the node at ${address} does not support restore points: install this version on it`,
  );
}
