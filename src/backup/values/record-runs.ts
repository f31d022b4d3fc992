/**
 * Presents a stored backup, or the cut of a running cluster, as *runs*: sequences of records in the order
 * of the storage engine, which can be read any number of times.
 *
 * Invariant: a run that has a collection's value record also has all its elements. While a key
 * moves to or from a pin, its elements are divided between the pin and the hash slot. Both are then on
 * one shard, so the slots that have the same hash slot and the same log time are merged into one run.
 */
import { groupBy } from '../../runtime/collections.js';
import { slotOf } from '../../slots/slot.js';
import { findHashSlot, type Manifest, type ManifestSlot } from '../format/manifest.js';
import { mergeRuns, SlotChainReader } from '../format/slot-chain-reader.js';
import type { Cut, SlotSource } from '../cut/slot-source.js';
import type { BackupStore } from '../stores/store.js';

export interface RecordRun {
  /** The log time of the run's shard when its snapshot was taken. */
  readonly logTimeMs: number;
  /** Yields blocks of whole records. */
  read(): AsyncIterable<Uint8Array>;
}

/** Lists the runs of a backup, or of some of its slots. They should be read in this order. */
export function listBackupRuns(
  store: BackupStore,
  { packs, slots }: Pick<Manifest, 'packs'> & { readonly slots: readonly ManifestSlot[] },
): readonly RecordRun[] {
  const groups = groupSlots(slots, findHashSlot, ({ logTimeMs }) => logTimeMs);
  const plan = groups.flatMap(({ members }) => members);
  const reader = new SlotChainReader(store, packs, plan);
  return groups.map(({ logTimeMs, members }) => ({
    logTimeMs,
    read: () => mergeAll(members.map((slot) => reader.read(slot))),
  }));
}

/** Lists the runs of a cut. They should be read in this order. */
export function listCutRuns({ sources }: Pick<Cut, 'sources'>): readonly RecordRun[] {
  // A pin is read with its hash slot, and not in the order of slot numbers that prefetching assumes.
  for (const source of sources) if (source.metadata.pin !== undefined) source.skip?.();
  return groupSlots(sources, findSourceHashSlot, ({ metadata }) => metadata.logTimeMs).map(
    ({ logTimeMs, members }) => ({
      logTimeMs,
      read: () => mergeAll(members.map((source) => source.readChunks())),
    }),
  );
}

export function findSourceHashSlot({ metadata: { slot, pin } }: SlotSource): number {
  return pin === undefined ? slot : slotOf(pin.key);
}

function groupSlots<T>(
  slots: readonly T[],
  getHashSlot: (slot: T) => number,
  getLogTimeMs: (slot: T) => number,
): readonly { readonly logTimeMs: number; readonly members: readonly T[] }[] {
  return [...groupBy(slots, getHashSlot).values()].flatMap((related) =>
    Array.from(groupBy(related, getLogTimeMs), ([logTimeMs, members]) => ({ logTimeMs, members })),
  );
}

/** Merges one or more sorted runs in a balanced tree. */
function mergeAll(runs: readonly AsyncIterable<Uint8Array>[]): AsyncIterable<Uint8Array> {
  const [first] = runs;
  if (first === undefined) throw new RangeError('there is no run to merge');
  if (runs.length === 1) return first;
  const middle = runs.length >> 1;
  return mergeRuns(mergeAll(runs.slice(0, middle)), mergeAll(runs.slice(middle)), {
    keepsTombstones: false,
  });
}
