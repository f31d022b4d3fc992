/**
 * Keeps a key on its lease when INCR, APPEND or a similar write changes it during an upgrade (cluster level 8).
 *
 * A lease lists each of its keys with a revision, and deletes only those that still have it. From level 9, a
 * flag in the value exempts it from that check. Nodes of 0.6.0 cannot read the flag, so the write's transaction
 * updates the list instead. For example, an increment that takes `k` from revision 5 to 8 also stores 8 there.
 */
import { oneEntryLimits } from '../../../config/job-budget.js';
import { ClusterFeatures, servingClusterLevel } from '../../../config/level.js';
import { keepsLease } from '../../apply/commands/optimistic-commit.js';
import { LeaseApplier } from '../../apply/leases/lease-applier.js';
import { listMutations, type Part, type PartMutation } from '../../apply/transactions/part.js';
import { arePartsWithin } from '../coordinator/pieces.js';
import type { RoundJob, RoundReader } from '../job.js';
import { loadListing } from './lease-records.js';
import { RoundStore } from './round-store.js';
import { WorkingSet } from './working-set.js';

const sizeMax = { bytes: oneEntryLimits.bytes, records: oneEntryLimits.keys };

/** Records the new revision of each key in its lease's list of keys, within the same transaction. */
export async function attachAgain(
  { records, store }: { readonly records: WorkingSet; readonly store: RoundStore },
  keys: readonly Uint8Array[],
  job: RoundJob,
): Promise<void> {
  const leased = keys.flatMap((key) => {
    const id = records.read(key)?.lease;
    return id === undefined ? [] : [{ key, id }];
  });
  const leaseKeys = leased.map(({ id }) => id.key);
  await records.reader.load(leaseKeys, job);
  for (const { key, id } of leased)
    if (await loadListing(records, id, key))
      await records.runSteps(new LeaseApplier(store).attach(id, key));
}

/**
 * Adds those updates to the writes of one Redis command or script. Each slot's writes must then be applied
 * together, or their keys would get other revisions than listed. Rejects with KvError if they are too large for that.
 */
export async function attachAgainInParts(
  parts: readonly Part[],
  reader: RoundReader,
  job: RoundJob,
): Promise<readonly Part[]> {
  if (!arePartsWithin(parts, sizeMax, reader)) refuseLargeWrite();
  const records = new WorkingSet(reader);
  const unmark = (mutation: PartMutation, revision: number): PartMutation => {
    if (mutation.kind !== 'store' || mutation.isLeaseKept !== true) return mutation;
    // The previous release cannot decode a chunked string that carries a lease id.
    if (mutation.isExpanded === true) refuseLargeWrite();
    records.write(mutation.key, { ...mutation, bytes: mutation.value, revision, ordinal: 0 });
    return { ...mutation, isLeaseKept: false, ordinal: 0 };
  };
  const partsBySlot = new Map<number, Part>();
  for (const part of parts) {
    const changes = part.changes.map((change) => ({
      ...change,
      writeSet: change.writeSet.map((mutation) => unmark(mutation, part.change + 1)),
    }));
    partsBySlot.set(part.slot, { ...part, changes });
  }
  const keys = listMutations(parts)
    .filter(keepsLease)
    .map(({ key }) => key);
  await attachAgain({ records, store: new RoundStore(records, {}) }, keys, job);
  for (const added of records.listParts()) {
    const { readSet = [], changes = [] } = partsBySlot.get(added.slot) ?? {};
    partsBySlot.set(added.slot, {
      ...added,
      readSet: [...readSet, ...added.readSet],
      changes: [...changes, ...added.changes],
    });
  }
  return [...partsBySlot.values()];
}

function refuseLargeWrite(): void {
  const what = `keeping a key's lease in a write of over ${sizeMax.bytes} bytes or ${sizeMax.records} records`;
  ClusterFeatures.at(servingClusterLevel).require('keptLease', what);
}
