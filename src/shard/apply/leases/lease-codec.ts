/**
 * Binary encoding of leases. A lease is a value record of type 7, stored like an expanded
 * collection. Its members (the keys that were attached to it) are spread over 32 element records by
 * their CRC-32. So a renewal writes only the small value record, and attaching writes one bucket.
 *
 *   lease      = collection id, TTL in ms u32, grant revision u64, renewal revision u64,
 *                member count u32, bytes of the members' keys u32, bit mask of the used buckets u32
 *   bucket key = collection id, bucket number u8
 *   bucket     = count u32, then each member: key (length u32, bytes), revision u64, ordinal u16
 */
import { crc32 } from 'node:zlib';
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import { collectionIdBytes, decodeElement, encodeElement } from '../../values/element-codec.js';
import type { LeaseId } from '../command.js';
import type { StoredValue } from '../codecs/value-codec.js';

/** The stored keys of a lease are divided among this many records, so the number must never change. */
const bucketCount = 32;

export interface Lease {
  readonly collectionId: Uint8Array;
  readonly ttlMs: number;
  /** The revision of the grant, which identifies the lease together with its key. */
  readonly grant: number;
  /** The revision of the grant or of the latest renewal. Attaching a key does not change it. */
  readonly renewal: number;
  /** The number of members, including those that a later write has detached. */
  readonly memberCount: number;
  readonly memberBytes: number;
  readonly bucketMask: number;
}

/** A key and the write that attached it. The writes of one transaction differ only in `ordinal`. */
export interface Member extends Pick<StoredValue, 'revision' | 'ordinal'> {
  readonly key: Uint8Array;
}

export function createLease(slot: Slot, revision: number, ttlMs: number): Lease {
  // Other collection ids start with the current time, whose highest bits are 0.
  const writer = new ByteWriter();
  writer.u16(0xffff);
  writer.u16(slot);
  writer.u64(revision);
  const members = { memberCount: 0, memberBytes: 0, bucketMask: 0 };
  return { collectionId: writer.finish(), ttlMs, grant: revision, renewal: revision, ...members };
}

export function encodeLease(lease: Lease, revision: number): StoredValue {
  const writer = new ByteWriter();
  writer.raw(lease.collectionId);
  writer.u32(lease.ttlMs);
  writer.u64(lease.grant);
  writer.u64(lease.renewal);
  writer.u32(lease.memberCount);
  writer.u32(lease.memberBytes);
  writer.u32(lease.bucketMask);
  const bytes = writer.finish();
  return { type: 'lease', isExpanded: true, revision, ordinal: 0, expiresAtMs: 0, bytes };
}

/** Decodes the content of a value whose type is `lease`. */
export function decodeLease({ bytes }: StoredValue): Lease {
  const reader = new ByteReader(bytes);
  return {
    collectionId: reader.raw(collectionIdBytes),
    ttlMs: reader.u32(),
    grant: reader.u64(),
    renewal: reader.u64(),
    memberCount: reader.u32(),
    memberBytes: reader.u32(),
    bucketMask: reader.u32(),
  };
}

export function findBucket(key: Uint8Array): number {
  return crc32(key) % bucketCount;
}

export function listUsedBuckets({ bucketMask }: Lease): readonly number[] {
  const buckets = Array.from({ length: bucketCount }, (_, n) => n);
  return buckets.filter((bucket) => ((bucketMask >>> bucket) & 1) === 1);
}

export function encodeBucketKey({ collectionId }: Lease, bucket: number): Uint8Array {
  return Buffer.concat([collectionId, Buffer.of(bucket)]);
}

/** Encodes a bucket as an element record. */
export function encodeBucket(members: readonly Member[], change: number): Uint8Array {
  const writer = new ByteWriter();
  writer.u32(members.length);
  for (const { key, revision, ordinal } of members) {
    writer.lengthPrefixed(key);
    writer.u64(revision);
    writer.u16(ordinal);
  }
  return encodeElement({ type: 'lease', change, content: writer.finish() });
}

/** Decodes a bucket's element record. An absent record has no members. */
export function decodeBucket(stored: Uint8Array | undefined): readonly Member[] {
  if (stored === undefined) return [];
  const reader = new ByteReader(decodeElement(stored).content);
  return reader.list(() => ({
    key: reader.lengthPrefixed(),
    revision: reader.u64(),
    ordinal: reader.u16(),
  }));
}

/** Returns whether the member's key still has the value that was attached, or one that has kept its lease. */
export function isAttached(id: LeaseId, member: Member, value: StoredValue | undefined): boolean {
  if (value?.isLeaseKept === true)
    return value.lease?.revision === id.revision && Buffer.compare(value.lease.key, id.key) === 0;
  return value?.revision === member.revision && value.ordinal === member.ordinal;
}
