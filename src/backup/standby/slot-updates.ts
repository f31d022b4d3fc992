/**
 * Presents a backup, or the changes of consecutive restore points, as updates of hash slots. The
 * records of a pin (a separate slot for a hot key) go into its hash slot, as in a restore.
 *
 * Every agent derives the same records in the same order from the same files. A shard can therefore
 * track its progress by counting records, whichever agent has sent them.
 */
import { groupBy, sumBy } from '../../runtime/collections.js';
import { addChecksum } from '../../shard/apply/codecs/content-checksum.js';
import { slotCount, type Slot } from '../../slots/slot.js';
import { findHashSlot, type Manifest, type Pack, type SlotChain } from '../format/manifest.js';
import type { MergedChanges } from '../points/merge-changes.js';
import { groupByHashSlot } from '../restoring/restore.js';
import { SlotChainReader } from '../format/slot-chain-reader.js';
import type { BackupStore } from '../stores/store.js';

export interface SlotUpdate {
  readonly slot: Slot;
  /** True if the records replace the slot's content, and false if they are changes to it. */
  readonly isWhole: boolean;
  /** The highest change number of the hash slot and its pins. */
  readonly change: number;
  /** The number of keys after the update. */
  readonly keys: number;
  /** The checksum after the update. A point may lack it, for example one of version 0.5.0. */
  readonly checksum?: number;
  readonly chains: readonly SlotChain[];
}

/** Yields the records of an update, in blocks of whole records. */
export type UpdateReader = (update: SlotUpdate) => AsyncIterable<Uint8Array>;

export interface TargetData {
  /** The updates, in the order of their slots. */
  readonly updates: readonly SlotUpdate[];
  /** Creates a reader that prefetches the records of these updates, in this order. */
  readonly openReader: (updates: readonly SlotUpdate[]) => UpdateReader;
}

/** Returns an update for every hash slot, including those that are empty in the backup. */
export function presentBackup(store: BackupStore, manifest: Manifest): TargetData {
  const updates = groupByHashSlot(manifest).map(({ slot, change, totals, chains }) => ({
    slot,
    isWhole: true,
    change,
    keys: totals.keys,
    checksum: totals.sum,
    chains,
  }));
  return attachReader(store, manifest.packs, updates);
}

export function presentChanges({ store, packs, slots }: MergedChanges): TargetData {
  // A removed pin needs no update, because the point that removes it copies its hash slot whole.
  const parts = [...slots]
    .filter(([slot, { state }]) => state !== undefined || slot < slotCount)
    .sort(([a], [b]) => a - b);
  const groups = groupBy(parts, ([slot, { state }]) => findHashSlot(state ?? { slot }));
  const updates = Array.from(groups, ([slot, group]): SlotUpdate => {
    const chains = group.map(([, part]) => part);
    const sums = chains.map(({ state }) => (state === undefined ? 0 : state.sum));
    return {
      slot: slot as Slot,
      isWhole: chains.every(({ isWhole, state }) => isWhole || state === undefined),
      change: Math.max(...chains.map(({ state }) => state?.change ?? 0)),
      keys: sumBy(chains, ({ state }) => state?.keys ?? 0),
      ...(sums.every((sum) => sum !== undefined) && { checksum: sums.reduce(addChecksum, 0) }),
      chains,
    };
  });
  return attachReader(store, packs, updates);
}

function attachReader(
  store: BackupStore,
  packs: readonly Pack[],
  updates: readonly SlotUpdate[],
): TargetData {
  const openReader = (planned: readonly SlotUpdate[]): UpdateReader => {
    const reader = new SlotChainReader(
      store,
      packs,
      planned.flatMap(({ chains }) => chains),
    );
    return ({ chains }) => reader.readAll(chains);
  };
  return { updates, openReader };
}
