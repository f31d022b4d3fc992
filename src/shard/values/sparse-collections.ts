/**
 * Rewrites *sparse* collections: hashes, sets and sorted sets that have lost most of their elements.
 * Each removed element leaves a tombstone, which every listing must skip until a compaction drops it.
 * For example, SMEMBERS would skip 49,900 tombstones for the 100 members that remain of 50,000. The
 * rewritten collection is packed or gets a new id, and the garbage collector deletes the old records.
 *
 * Invariant: a rewrite never takes a commit over its limits.
 */
import { MiB } from '../../runtime/bytes.js';
import type { TransactionKeyspace } from './keyspace.js';
import { NamedElements } from './named-elements.js';
import type { Value } from './value.js';

/** Rewrites may fill a commit up to half of the records that one log entry holds. */
const commitRecordsMax = 5000;
/** Rewrites may fill a commit up to half of the bytes that one log entry holds. */
const commitBytesMax = 2 * MiB;

/** Called at the end of a job. Returns a promise only if the job has changed a sparse collection. */
export function rewriteSparseCollections(keyspace: TransactionKeyspace): Promise<void> | undefined {
  const sparse = keyspace.filterChangedValues(isSparse);
  return sparse.length === 0 ? undefined : rewriteWithinLimits(sparse, keyspace);
}

function isSparse(value: Value): value is Value & NamedElements {
  return value instanceof NamedElements && value.isSparse;
}

async function rewriteWithinLimits(
  collections: readonly (Value & NamedElements)[],
  keyspace: TransactionKeyspace,
): Promise<void> {
  let [records, bytes] = [0, 0];
  for (const change of keyspace.changes()) {
    if (keyspace.work.charge()) await keyspace.work.pause();
    // A change of an expiry also rewrites its value, unless that is an expanded collection.
    const size = await measureChanges(
      change.kind === 'remove' ? undefined : keyspace.peek(change.key),
    );
    records += size.records;
    bytes += size.bytes;
  }
  for (const collection of collections) {
    const replaced = await measureChanges(collection);
    records += collection.size - replaced.records;
    bytes += collection.byteLength - replaced.bytes;
    if (records > commitRecordsMax || bytes > commitBytesMax) return;
    await collection.rewrite();
  }
}

async function measureChanges(
  value: Value | undefined,
): Promise<{ records: number; bytes: number }> {
  if (value === undefined || Buffer.isBuffer(value))
    return { records: 0, bytes: value?.length ?? 0 };
  const size = { records: 0, bytes: 0 };
  for (const { id, content } of value.elementChanges()) {
    if (value.work.charge()) await value.work.pause();
    size.records++;
    if (content !== undefined) size.bytes += id.length + content.length;
  }
  return size;
}
