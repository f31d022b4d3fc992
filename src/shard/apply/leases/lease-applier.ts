/**
 * Applies the operations on the leases of one slot. `apply` never times a lease: the leader does,
 * and proposes its expiry as a conditional revoke (leases/lease-timers.ts).
 *
 * A lease lists its keys, but a key does not name its lease. A key is attached while it has the
 * revision that the lease lists, so any other write detaches it at no cost. For example, after
 * `put k` with a lease at revision 5 and a plain `put k` at 6, revoking the lease leaves `k`.
 */
import { KeyKind } from '../../../../storage/index.js';
import type { Slot } from '../../../slots/slot.js';
import { toMapKey } from '../../values/packed.js';
import type { ApplySteps } from '../apply-steps.js';
import type { LeaseId, LeaseOperation, Operation, WriteResult } from '../command.js';
import type { StoredValues } from '../stored-values.js';
import type { WorkingState } from '../working-state.js';
import { refused } from '../write-slot.js';
import {
  createLease,
  decodeBucket,
  decodeLease,
  encodeBucket,
  encodeBucketKey,
  encodeLease,
  findBucket,
  isAttached,
  leaseKeyBytesMax,
  leaseKeysMax,
  listUsedBuckets,
  type Lease,
  type Member,
} from './lease-codec.js';

type OperationOf<K> = Extract<LeaseOperation, { readonly kind: K }>;

export interface LeaseApplierOptions {
  readonly state: WorkingState;
  readonly values: StoredValues;
  readonly slot: Slot;
  /** Returns the change number of the current write, and allocates it on first use. */
  readonly ensureChangeNumber: () => number;
}

export class LeaseApplier {
  private readonly state: WorkingState;
  private readonly values: StoredValues;
  private readonly slot: Slot;
  private readonly ensureChangeNumber: () => number;

  constructor({ state, values, slot, ensureChangeNumber }: LeaseApplierOptions) {
    this.state = state;
    this.values = values;
    this.slot = slot;
    this.ensureChangeNumber = ensureChangeNumber;
  }

  grant({ key, ttlMs }: OperationOf<'grant'>): WriteResult {
    if (this.values.read(this.slot, key) !== undefined)
      return { kind: 'grant', applied: false, revision: 0 };
    const revision = this.ensureChangeNumber();
    this.state.hasLevel4Records = true;
    this.restartTtl(key, createLease(this.slot, revision, ttlMs));
    return { kind: 'grant', applied: true, revision };
  }

  renew(id: OperationOf<'renew'>): WriteResult {
    const lease = this.find(id);
    if (lease === undefined) return refused('leaseGone');
    this.restartTtl(id.key, { ...lease, renewal: this.ensureChangeNumber() });
    return { kind: 'renew', ttlMs: lease.ttlMs };
  }

  /** Deletes the lease and its attached keys, all in one change. */
  *revoke(operation: OperationOf<'revoke'>): ApplySteps<WriteResult> {
    const { key, ifRenewal } = operation;
    const lease = this.find(operation);
    // An expiry loses against a renewal that its leader had not yet applied (rule L1).
    if (lease === undefined || (ifRenewal !== 0 && ifRenewal !== lease.renewal))
      return refused('leaseGone');
    this.ensureChangeNumber();
    for (const bucket of listUsedBuckets(lease)) {
      for (const member of yield* this.readBucket(lease, bucket))
        if (yield* this.isAttached(member)) this.values.removeValue(this.slot, member.key, 'del');
      yield* this.writeBucket(lease, bucket, []);
    }
    yield key;
    // The buckets are gone already, so there is no garbage to collect.
    this.values.removeValue(this.slot, key, 'del', new Set([toMapKey(lease.collectionId)]));
    this.state.leaseChanges.push({ slot: this.slot, key, lease: undefined });
    return { kind: 'revoke' };
  }

  /** Checks, without writing, that the lease of each put exists and has room for its keys. */
  *findRejection(
    operations: readonly Operation[],
  ): ApplySteps<'leaseGone' | 'leaseFull' | undefined> {
    for (const { id, keys } of groupKeysByLease(operations)) {
      yield id.key;
      const lease = this.find(id);
      if (lease === undefined) return 'leaseGone';
      if (!(yield* this.hasRoom(lease, keys))) return 'leaseFull';
    }
    return undefined;
  }

  /** Lists a key that was just written. `findRejection` must have accepted the put. */
  *attach(id: LeaseId, member: Member): ApplySteps<void> {
    yield id.key;
    let lease = this.find(id);
    if (lease === undefined) throw new Error('a key is attached to a lease that has ended');
    const bucket = findBucket(member.key);
    const listed = yield* this.readBucket(lease, bucket);
    const others = listed.filter(({ key }) => Buffer.compare(key, member.key) !== 0);
    lease = yield* this.writeBucket(lease, bucket, [...others, member]);
    if (!fits(lease.memberCount, lease.memberBytes)) lease = yield* this.dropDetached(lease);
    yield id.key;
    this.values.storeValue(this.slot, id.key, encodeLease(lease, member.revision), 'set');
    this.state.leaseChanges.push({ slot: this.slot, key: id.key, lease });
  }

  private find({ key, revision }: LeaseId): Lease | undefined {
    const value = this.values.read(this.slot, key);
    const lease = value?.type === 'lease' ? decodeLease(value) : undefined;
    return lease?.grant === revision ? lease : undefined;
  }

  private restartTtl(key: Uint8Array, lease: Lease): void {
    this.values.storeValue(this.slot, key, encodeLease(lease, lease.renewal), 'set');
    this.state.leaseChanges.push({ slot: this.slot, key, lease });
  }

  /** Reads the members' values only if the lease would be full with all listed members. */
  private *hasRoom(lease: Lease, keys: ReadonlySet<string>): ApplySteps<boolean> {
    let [count, bytes] = [keys.size, [...keys].reduce((sum, key) => sum + key.length, 0)];
    if (fits(lease.memberCount + count, lease.memberBytes + bytes)) return true;
    const others: Member[] = [];
    for (const bucket of listUsedBuckets(lease))
      for (const member of yield* this.readBucket(lease, bucket))
        if (!keys.has(toMapKey(member.key))) others.push(member);
    count += others.length;
    bytes += sumKeyBytes(others);
    for (const member of others) {
      if (fits(count, bytes)) break;
      if (yield* this.isAttached(member)) continue;
      count--;
      bytes -= member.key.length;
    }
    return fits(count, bytes);
  }

  private *dropDetached(full: Lease): ApplySteps<Lease> {
    let lease = full;
    for (const bucket of listUsedBuckets(full)) {
      const listed = yield* this.readBucket(lease, bucket);
      const attached: Member[] = [];
      for (const member of listed) if (yield* this.isAttached(member)) attached.push(member);
      if (attached.length < listed.length) lease = yield* this.writeBucket(lease, bucket, attached);
    }
    return lease;
  }

  private *isAttached(member: Member): ApplySteps<boolean> {
    // A key can have been pinned only after it was detached (rule D159).
    if (this.state.findSlot(member.key) !== this.slot) return false;
    yield member.key;
    return isAttached(member, this.values.read(this.slot, member.key));
  }

  private *readBucket(lease: Lease, bucket: number): ApplySteps<readonly Member[]> {
    const { state, slot } = this;
    const key = encodeBucketKey(lease, bucket);
    yield { kind: 'record', id: { ...state.getSlotInstance(slot), kind: KeyKind.element, key } };
    return decodeBucket(state.get(slot, KeyKind.element, key));
  }

  /** Replaces the members of a bucket, and returns the lease with its new totals. */
  private *writeBucket(
    lease: Lease,
    bucket: number,
    members: readonly Member[],
  ): ApplySteps<Lease> {
    const { state, slot } = this;
    const old = yield* this.readBucket(lease, bucket);
    const key = encodeBucketKey(lease, bucket);
    if (members.length === 0) state.remove(slot, KeyKind.element, key);
    else state.put(slot, KeyKind.element, key, encodeBucket(members, this.ensureChangeNumber()));
    const otherBuckets = lease.bucketMask & ~(1 << bucket);
    return {
      ...lease,
      memberCount: lease.memberCount - old.length + members.length,
      memberBytes: lease.memberBytes - sumKeyBytes(old) + sumKeyBytes(members),
      bucketMask: (otherBuckets | (members.length === 0 ? 0 : 1 << bucket)) >>> 0,
    };
  }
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
