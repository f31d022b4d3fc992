/**
 * Finds the keys of a backup that are attached to a lease.
 *
 * From cluster level 6 a key names its lease. A key that was attached at level 5 does not, even after the
 * upgrade. Only its lease lists it, and that lease may be in any slot, also in one that is read later.
 */
import { KeyKind } from '../../storage/index.js';
import { decodeBucket, decodeLease, type Member } from '../shard/apply/leases/lease-codec.js';
import { decodeValue, isLeaseRecord, type StoredValue } from '../shard/apply/codecs/value-codec.js';
import { collectionIdBytes } from '../shard/values/element-codec.js';
import { toMapKey } from '../shard/values/packed.js';
import type { BackupRecord } from './records.js';

export class AttachedKeys {
  private readonly leaseIds = new Set<string>();
  private readonly leaseIdsByMember = new Map<string, string>();
  private readonly recognizedWrites = new Set<string>();

  /** The number of keys that `recognize` has found attached. */
  get count(): number {
    return this.recognizedWrites.size;
  }

  /**
   * True if a lease lists a write that `recognize` has not found attached. Either a later write has
   * replaced it, or it was read before its lease.
   */
  get hasUnrecognizedMembers(): boolean {
    for (const [write, leaseId] of this.leaseIdsByMember)
      if (this.leaseIds.has(leaseId) && !this.recognizedWrites.has(write)) return true;
    return false;
  }

  /** Takes note of a record if it belongs to a lease. A record may be added more than once. */
  addRecord({ kind, key, stored }: BackupRecord): void {
    if (!isLeaseRecord(stored)) return;
    if (kind === KeyKind.value)
      this.leaseIds.add(toMapKey(decodeLease(decodeValue(stored)).collectionId));
    if (kind !== KeyKind.element) return;
    const leaseId = toMapKey(key.subarray(0, collectionIdBytes));
    for (const member of decodeBucket(stored))
      this.leaseIdsByMember.set(nameWrite(member), leaseId);
  }

  /** Returns whether a value names a lease, or one of the leases so far lists it. */
  recognize(key: Uint8Array, { revision, ordinal, lease }: StoredValue): boolean {
    if (lease === undefined && this.leaseIdsByMember.size === 0) return false;
    const write = nameWrite({ key, revision, ordinal });
    if (lease === undefined && !this.leaseIds.has(this.leaseIdsByMember.get(write) ?? ''))
      return false;
    this.recognizedWrites.add(write);
    return true;
  }
}

function nameWrite({ key, revision, ordinal }: Member): string {
  return `${revision} ${ordinal} ${toMapKey(key)}`;
}
