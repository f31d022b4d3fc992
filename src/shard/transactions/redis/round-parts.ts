/** Divides what the jobs of a round have read and written into one part for each slot. */
import { features } from '../../../config/level.js';
import type { Slot } from '../../../slots/slot.js';
import type { Mutation, Receipt } from '../../apply/commands/optimistic-commit.js';
import type { Part } from '../../apply/transactions/part.js';
import type { SlotSnapshot } from '../job.js';
import type { KeyChange } from '../../values/keyspace.js';
import { countKeptBytes, withLogExpiry } from '../../executor/key-snapshot.js';
import { buildWriteSet, checkWriteSetSize } from '../../executor/write-set.js';
import { RoundElements } from './round-elements.js';
import type { RoundKeyspace } from './round-keyspace.js';
import type { RoundEntry } from './round-source.js';

/** A receipt with the first key of its job, in whose slot it is stored. */
export type PlacedReceipt = readonly [key: Uint8Array, receipt: Receipt];

interface SlotWork {
  readonly slot: SlotSnapshot;
  readonly readSet: Part['readSet'][number][];
  readonly changes: KeyChange[];
  readonly receipts: Receipt[];
}

/** Builds the parts. Rejects with KvError if the write sets are too large together. */
export async function buildParts(
  keyspace: RoundKeyspace,
  entries: readonly RoundEntry[],
  placedReceipts: readonly PlacedReceipt[],
): Promise<readonly Part[]> {
  const workBySlot = new Map<Slot, SlotWork>();
  const findWork = (slot: SlotSnapshot): SlotWork => {
    const work = workBySlot.get(slot.slot) ?? { slot, readSet: [], changes: [], receipts: [] };
    workBySlot.set(slot.slot, work);
    return work;
  };
  for (const { key, slot, stored } of entries)
    findWork(slot).readSet.push({ key, revision: stored?.revision ?? 0 });
  for (const [key, receipt] of placedReceipts)
    findWork(keyspace.findSlot(key)).receipts.push(receipt);
  const boundReads: Promise<void>[] = [];
  for (const change of keyspace.changes()) {
    const slot = keyspace.findSlot(change.key);
    findWork(slot).changes.push(change);
    if (change.kind !== 'store' || Buffer.isBuffer(change.entry.value)) continue;
    const { value } = change.entry;
    if (value.stored instanceof RoundElements && value.stored.slot.slot !== slot.slot)
      throw new Error('a collection has left the slot of its elements');
    if (value.type === 'zset') boundReads.push(value.loadScoreBounds());
  }
  await Promise.all(boundReads);
  const writeSets: (readonly Mutation[])[] = [];
  const parts = [...workBySlot.values()].map(({ slot, readSet, changes, receipts }): Part => {
    const writeSet = buildWriteSet(keyspace, features.transactions.level, changes).map((mutation) =>
      withLogExpiry(mutation, slot.time.scale),
    );
    writeSets.push(writeSet);
    const isWritten = writeSet.length + receipts.length > 0;
    return {
      slot: slot.slot,
      change: slot.change,
      readSet,
      changes: isWritten ? [{ writeSet, receipts }] : [],
    };
  });
  const effects = writeSets.flat();
  checkWriteSetSize(effects, countKeptBytes(effects, entries));
  return parts;
}
