/**
 * Finds the keys of a backup that are attached to a lease.
 *
 * From cluster level 6 a key names its lease. A key that was attached at level 5 does not, even after the
 * upgrade. Only its lease lists it, and that lease may be in any slot, also in one that is read later.
 */
import { KeyKind } from '../../../storage/index.js';
import { toMapKey } from '../../runtime/bytes.js';
import { decodeBucket, decodeLease, type Member } from '../../shard/apply/leases/lease-codec.js';
import {
  decodeValue,
  isLeaseRecord,
  type StoredValue,
} from '../../shard/apply/codecs/value-codec.js';
import { collectionIdBytes } from '../../shard/values/element-codec.js';
import type { BackupRecord } from '../format/records.js';

export class AttachedKeys {
  private readonly leaseIds = new Set<string>();
  private readonly leaseIdsByMember = new Map<string, string>();
  private readonly recognizedWrites = new Set<string>();
  /** A write that has kept its lease has another revision than the one that the lease lists. */
  private readonly keptKeys = new Set<string>();

  /** The number of keys for which `recognize` has returned true. */
  get count(): number {
    return this.recognizedWrites.size;
  }

  /**
   * True if a lease lists a key for which `recognize` has not returned true. Either the key was
   * overwritten or deleted after it was attached, or it was read before its lease, and so was missed.
   */
  get hasUnrecognizedMembers(): boolean {
    for (const [write, leaseId] of this.leaseIdsByMember)
      if (
        this.leaseIds.has(leaseId) &&
        !this.recognizedWrites.has(write) &&
        !this.keptKeys.has(write.replace(/^\d+ \d+ /, ''))
      )
        return true;
    return false;
  }

  /** Remembers a lease, or the keys that it lists, and ignores other records. Adding a record twice is safe. */
  addRecord({ kind, key, stored }: BackupRecord): void {
    if (!isLeaseRecord(stored)) return;
    if (kind === KeyKind.value)
      this.leaseIds.add(toMapKey(decodeLease(decodeValue(stored)).collectionId));
    if (kind !== KeyKind.element) return;
    const leaseId = toMapKey(key.subarray(0, collectionIdBytes));
    for (const member of decodeBucket(stored))
      this.leaseIdsByMember.set(nameWrite(member), leaseId);
  }

  /** Returns whether a key is attached, according to its value or the leases added so far, and counts it if so. */
  recognize(key: Uint8Array, { revision, ordinal, lease, isLeaseKept }: StoredValue): boolean {
    if (lease === undefined && this.leaseIdsByMember.size === 0) return false;
    const write = nameWrite({ key, revision, ordinal });
    if (lease === undefined && !this.leaseIds.has(this.leaseIdsByMember.get(write) ?? ''))
      return false;
    this.recognizedWrites.add(write);
    if (isLeaseKept === true) this.keptKeys.add(toMapKey(key));
    return true;
  }
}

function nameWrite({ key, revision, ordinal }: Member): string {
  return `${revision} ${ordinal} ${toMapKey(key)}`;
}
