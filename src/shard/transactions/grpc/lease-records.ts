/** Loads the records of leases into a round. A lease's keys are known only once it has been read. */
import { KeyKind } from '../../../../storage/index.js';
import type { LeaseId, Write } from '../../apply/command.js';
import { findLeaseIn, groupKeysByLease, mayOverflow } from '../../apply/leases/lease-applier.js';
import {
  decodeBucket,
  encodeBucketKey,
  findBucket,
  isAttached,
  listUsedBuckets,
  type Lease,
  type Member,
} from '../../apply/leases/lease-codec.js';
import type { RoundJob } from '../job.js';
import type { WorkingSet } from './working-set.js';

export interface LeaseContents {
  readonly ttlMs: number;
  /** The keys that are still attached, in byte order. */
  readonly keys: readonly Uint8Array[];
}

/** Loads all lease records that evaluating `operation` may read. */
export async function loadLeases(
  records: WorkingSet,
  operation: Write['operation'],
  job: RoundJob,
): Promise<void> {
  if (operation.kind === 'revoke') {
    const lease = findLeaseIn(records.read(operation.key), operation.revision);
    if (lease !== undefined) await loadMembers(records, operation.key, lease, job);
    return;
  }
  if (operation.kind !== 'transaction' && operation.kind !== 'put') return;
  const operations =
    operation.kind === 'put' ? [operation] : [...operation.then, ...operation.else];
  for (const { id, keys } of groupKeysByLease(operations)) {
    const lease = findLeaseIn(records.read(id.key), id.revision);
    if (lease === undefined) continue;
    const buckets = new Set(Array.from(keys, (key) => findBucket(Buffer.from(key, 'latin1'))));
    await loadBuckets(records, id.key, lease, [...buckets]);
    if (mayOverflow(lease, keys)) await loadMembers(records, id.key, lease, job);
  }
}

/** Resolves to whether the lease exists and lists the key. It loads only the key's hash bucket of that list. */
export async function loadListing(
  records: WorkingSet,
  id: LeaseId,
  key: Uint8Array,
): Promise<boolean> {
  const lease = findLeaseIn(records.read(id.key), id.revision);
  if (lease === undefined) return false;
  const members = await readBuckets(records, id.key, lease, [findBucket(key)]);
  return members.some((member) => Buffer.compare(member.key, key) === 0);
}

export function countMembers(records: WorkingSet, { key, revision }: LeaseId): number {
  return findLeaseIn(records.read(key), revision)?.memberCount ?? 0;
}

/** Returns undefined if the lease has ended. */
export async function readLeaseContents(
  records: WorkingSet,
  { key, revision }: LeaseId,
  job: RoundJob,
): Promise<LeaseContents | undefined> {
  const lease = findLeaseIn(records.read(key), revision);
  if (lease === undefined) return undefined;
  const members = await loadMembers(records, key, lease, job);
  const attached = members.filter((member) =>
    isAttached({ key, revision }, member, records.read(member.key)),
  );
  const keys = attached.map((member) => member.key).sort((a, b) => Buffer.compare(a, b));
  return { ttlMs: lease.ttlMs, keys };
}

/** Loads a lease's members without their values, so that large values do not exceed the read limit. */
async function loadMembers(
  records: WorkingSet,
  leaseKey: Uint8Array,
  lease: Lease,
  job: RoundJob,
): Promise<readonly Member[]> {
  const members = await readBuckets(records, leaseKey, lease, listUsedBuckets(lease));
  const keys = members.map(({ key }) => key);
  await records.loadHeads(keys, job);
  return members;
}

async function readBuckets(
  records: WorkingSet,
  leaseKey: Uint8Array,
  lease: Lease,
  buckets: readonly number[],
): Promise<readonly Member[]> {
  const keys = await loadBuckets(records, leaseKey, lease, buckets);
  return keys.flatMap((key) => decodeBucket(records.getRecord(leaseKey, KeyKind.element, key)));
}

/** Loads the buckets, and returns their keys. */
async function loadBuckets(
  records: WorkingSet,
  leaseKey: Uint8Array,
  lease: Lease,
  buckets: readonly number[],
): Promise<readonly Uint8Array[]> {
  const keys = buckets.map((bucket) => encodeBucketKey(lease, bucket));
  await Promise.all(keys.map((key) => records.loadRecord(leaseKey, KeyKind.element, key)));
  return keys;
}
