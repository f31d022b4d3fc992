/**
 * Evaluates the operations on leases. `apply` runs no timers: the leader times each lease, and
 * proposes its expiry as a conditional revoke (leases/lease-timers.ts).
 *
 * A lease lists its keys, and a value names its lease. A key is attached while it has the revision
 * that the lease lists, or a value that has kept the lease. So a write detaches or keeps a key without
 * touching the lease, which may be in another slot. For example, after `put k` with a lease at revision
 * 5, revoking the lease leaves `k` if revision 6 is a plain put, and deletes it if that is an increment.
 */
import { toMapKey } from '../../../runtime/bytes.js';
import type { ApplySteps } from '../apply-steps.js';
import type {
  LeaseId,
  LeaseOperation,
  Operation,
  RejectionReason,
  WriteResult,
} from '../command.js';
import type { StoredValue } from '../codecs/value-codec.js';
import { refused } from '../commands/write-slot.js';
import type { WriteStore } from '../state/write-store.js';
import {
  createLease,
  decodeBucket,
  decodeLease,
  encodeBucket,
  encodeBucketKey,
  encodeLease,
  findBucket,
  isAttached,
  listUsedBuckets,
  type Lease,
  type Member,
} from './lease-codec.js';
import { leaseKeyBytesMax, leaseKeysMax } from '../fixed-limits.js';

type OperationOf<K> = Extract<LeaseOperation, { readonly kind: K }>;

/** A lease with the key of its record. */
interface FoundLease extends Lease {
  readonly key: Uint8Array;
}

export class LeaseApplier {
  private readonly store: WriteStore;

  constructor(store: WriteStore) {
    this.store = store;
  }

  grant({ key, ttlMs }: OperationOf<'grant'>): WriteResult {
    if (this.store.read(key) !== undefined) return { kind: 'grant', applied: false, revision: 0 };
    const revision = this.store.ensureChangeNumber(key);
    this.save({ ...createLease(this.store.findSlot(key), revision, ttlMs), key });
    return { kind: 'grant', applied: true, revision };
  }

  renew(id: OperationOf<'renew'>): WriteResult {
    const lease = this.find(id);
    if (lease === undefined) return refused('leaseGone');
    this.save({ ...lease, renewal: this.store.ensureChangeNumber(id.key) });
    return { kind: 'renew', ttlMs: lease.ttlMs };
  }

  /** Deletes the lease and its attached keys, with one change in each of their slots. */
  *revoke(operation: OperationOf<'revoke'>): ApplySteps<WriteResult> {
    const { store } = this;
    const { key, ifRenewal } = operation;
    const lease = this.find(operation);
    // An expiry loses against a renewal that its leader had not yet applied.
    if (lease === undefined || (ifRenewal !== 0 && ifRenewal !== lease.renewal))
      return refused('leaseGone');
    const members = yield* this.listMembers(lease);
    if (members === undefined) return refused('tooManySlots');
    store.ensureChangeNumber(key);
    for (const member of members) {
      if (!(yield* this.isAttached(lease, member))) continue;
      store.ensureChangeNumber(member.key);
      store.removeValue(member.key);
    }
    for (const bucket of listUsedBuckets(lease)) yield* this.writeBucket(lease, bucket, []);
    yield key;
    store.storeLease(key, undefined);
    return { kind: 'revoke' };
  }

  /** Checks, without writing, that the lease of each put exists and has room for its keys. */
  *findRejection(operations: readonly Operation[]): ApplySteps<RejectionReason | undefined> {
    for (const { id, keys } of groupKeysByLease(operations)) {
      yield id.key;
      const lease = this.find(id);
      if (lease === undefined) return 'leaseGone';
      if (!mayOverflow(lease, keys)) continue;
      const members = yield* this.listMembers(lease);
      if (members === undefined) return 'tooManySlots';
      if (!(yield* this.hasRoom(lease, members, keys))) return 'leaseFull';
    }
    return undefined;
  }

  /** Lists a key that was just written. `findRejection` must have accepted the put. */
  *attach(id: LeaseId, key: Uint8Array): ApplySteps<void> {
    const value = this.store.read(key);
    yield id.key;
    let lease = this.find(id);
    if (lease === undefined || value === undefined)
      throw new Error('a key is attached to a lease, but one of them is gone');
    const bucket = findBucket(key);
    const listed = yield* this.readBucket(lease, bucket);
    const others = listed.filter((member) => Buffer.compare(member.key, key) !== 0);
    const member = { key, revision: value.revision, ordinal: value.ordinal };
    lease = yield* this.writeBucket(lease, bucket, [...others, member]);
    if (!fits(lease.memberCount, lease.memberBytes)) lease = yield* this.dropDetached(lease);
    yield id.key;
    this.save(lease);
  }

  private find({ key, revision }: LeaseId): FoundLease | undefined {
    const lease = findLeaseIn(this.store.read(key), revision);
    return lease && { ...lease, key };
  }

  private save(lease: FoundLease): void {
    this.store.storeLease(lease.key, encodeLease(lease, this.store.ensureChangeNumber(lease.key)));
  }

  /** Returns undefined if a member is in a slot that the store does not hold. */
  private *listMembers(lease: FoundLease): ApplySteps<readonly Member[] | undefined> {
    const members: Member[] = [];
    for (const bucket of listUsedBuckets(lease))
      members.push(...(yield* this.readBucket(lease, bucket)));
    return members.every(({ key }) => this.store.canReach(key)) ? members : undefined;
  }

  /** Returns whether `keys` fit once the detached members are dropped. */
  private *hasRoom(
    lease: FoundLease,
    members: readonly Member[],
    keys: ReadonlySet<string>,
  ): ApplySteps<boolean> {
    const others = members.filter(({ key }) => !keys.has(toMapKey(key)));
    let count = keys.size + others.length;
    let bytes = sumLengths(keys) + sumKeyBytes(others);
    for (const member of others) {
      if (fits(count, bytes)) break;
      if (yield* this.isAttached(lease, member)) continue;
      count--;
      bytes -= member.key.length;
    }
    return fits(count, bytes);
  }

  private *dropDetached(full: FoundLease): ApplySteps<FoundLease> {
    let lease = full;
    for (const bucket of listUsedBuckets(full)) {
      const listed = yield* this.readBucket(lease, bucket);
      const attached: Member[] = [];
      for (const member of listed) if (yield* this.isAttached(lease, member)) attached.push(member);
      if (attached.length < listed.length) lease = yield* this.writeBucket(lease, bucket, attached);
    }
    return lease;
  }

  private *isAttached({ key, grant }: FoundLease, member: Member): ApplySteps<boolean> {
    yield member.key;
    return isAttached({ key, revision: grant }, member, this.store.read(member.key));
  }

  private *readBucket(lease: FoundLease, bucket: number): ApplySteps<readonly Member[]> {
    return decodeBucket(yield* this.store.readBucket(lease.key, encodeBucketKey(lease, bucket)));
  }

  /** Replaces the members of a bucket, and returns the lease with its new totals. */
  private *writeBucket(
    lease: FoundLease,
    bucket: number,
    members: readonly Member[],
  ): ApplySteps<FoundLease> {
    const old = yield* this.readBucket(lease, bucket);
    const change = this.store.ensureChangeNumber(lease.key);
    const stored = members.length === 0 ? undefined : encodeBucket(members, change);
    this.store.storeBucket(lease.key, encodeBucketKey(lease, bucket), stored);
    const otherBuckets = lease.bucketMask & ~(1 << bucket);
    return {
      ...lease,
      memberCount: lease.memberCount - old.length + members.length,
      memberBytes: lease.memberBytes - sumKeyBytes(old) + sumKeyBytes(members),
      bucketMask: (otherBuckets | (members.length === 0 ? 0 : 1 << bucket)) >>> 0,
    };
  }
}

/** Decodes the lease in a key's value. Returns undefined if the lease granted at `grant` has ended. */
export function findLeaseIn(value: StoredValue | undefined, grant: number): Lease | undefined {
  const lease = value?.type === 'lease' ? decodeLease(value) : undefined;
  return lease?.grant === grant ? lease : undefined;
}

/** Returns whether `keys` may exceed the lease's limits. Detached members must then be found by reading. */
export function mayOverflow(lease: Lease, keys: ReadonlySet<string>): boolean {
  return !fits(lease.memberCount + keys.size, lease.memberBytes + sumLengths(keys));
}

interface LeasedKeys {
  readonly id: LeaseId;
  /** The keys that are put with this lease, as map keys. */
  readonly keys: Set<string>;
}

export function groupKeysByLease(operations: readonly Operation[]): readonly LeasedKeys[] {
  const groups = new Map<string, LeasedKeys>();
  for (const operation of operations) {
    if (operation.kind !== 'put' || operation.lease === undefined) continue;
    const { key, lease: id } = operation;
    const name = `${id.revision} ${toMapKey(id.key)}`;
    const group = groups.get(name) ?? { id, keys: new Set() };
    group.keys.add(toMapKey(key));
    groups.set(name, group);
  }
  return [...groups.values()];
}

function fits(memberCount: number, memberBytes: number): boolean {
  return memberCount <= leaseKeysMax && memberBytes <= leaseKeyBytesMax;
}

function sumKeyBytes(members: readonly Member[]): number {
  return members.reduce((sum, { key }) => sum + key.length, 0);
}

function sumLengths(mapKeys: ReadonlySet<string>): number {
  return [...mapKeys].reduce((sum, key) => sum + key.length, 0);
}
