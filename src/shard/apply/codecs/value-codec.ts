/**
 * Binary encoding of value records and session records in the engine. A key's revision and expiry
 * are stored with its value, so that a put writes one record.
 *
 *   value      = version u8, type u8 (1 string, 2 hash, 3 list, 4 set, 5 sorted set, 6 stream,
 *                7 lease, 8 expanded string), u32 (0), revision u64, ordinal u16 (within its transaction), expires at u64 (log time ms,
 *                0 never), then the string's bytes or a collection. In version 2,
 *                a lease id precedes the string's bytes. Version 3 needs cluster level 9, and marks a kept lease.
 *                It is like version 2, but may be an expanded string, whose lease id follows the form
 *   lease id   = key (length u32, bytes), grant revision u64
 *   collection = form u8, then for form 1 (packed): the elements, see values/packed.ts;
 *                for form 2 (expanded, one record per element): metadata, see values/collections.ts
 *   session    = version u8, change number u64, floor u64, last not_after u64, count u16, then each:
 *                sequence u64, hash u32 and length u32 of the operation, not after u64,
 *                result (length u32, bytes)
 */
import { allocateScratch } from '../../../../storage/index.js';
import { asBuffer, ByteReader, ByteWriter, readU64 } from '../../../runtime/bytes.js';
import { encodeType, decodeStoredType, type StoredType } from '../../values/collection-type.js';
import { collectionIdBytes } from '../../values/element-codec.js';
import type { LeaseId } from '../command.js';
import { readExpirySummary } from '../../values/field-expiry/field-codec.js';

const valueFormatVersion = 1;
export const leasedValueVersion = 2;
export const keptLeaseValueVersion = 3;
/** Session records of version 2 include their change number. */
const sessionVersion = 2;
/** This byte after the header marks a collection whose elements are in the same record. */
const packedForm = 1;
/** This byte after the header marks a collection whose elements have their own records. */
const expandedForm = 2;
export const valueHeaderBytes = 24;
const expiryOffset = 16;
const stringTypeCode = encodeType(undefined);
const hashTypeCode = encodeType('hash');
const leaseTypeCode = encodeType('lease');
const streamTypeCode = encodeType('stream');

export interface StoredValue {
  /** The collection type, 'lease' (leases/lease-codec.ts), 'string' for an expanded string, or undefined for any other string. */
  readonly type?: StoredType | undefined;
  /** True if each element has its own record. `bytes` then starts with the collection id. */
  readonly isExpanded?: boolean | undefined;
  readonly revision: number;
  /** The position of this write among those of its transaction, which share one revision. */
  readonly ordinal: number;
  readonly expiresAtMs: number;
  readonly bytes: Uint8Array;
  /** The lease to which a string is attached. Only a write that sets `isLeaseKept` may inherit it. */
  readonly lease?: LeaseId | undefined;
  /** True if `lease` comes from the key's previous value, so that the lease lists an earlier revision. */
  readonly isLeaseKept?: boolean | undefined;
}

function checkVersion(found: number, known: number, recordName: string): void {
  if (found !== known)
    throw new RangeError(`${recordName} of version ${found}, this program knows ${known}`);
}

export function encodeLeaseId(writer: ByteWriter, { key, revision }: LeaseId): void {
  writer.lengthPrefixed(key);
  writer.u64(revision);
}

export function decodeLeaseId(reader: ByteReader): LeaseId {
  return { key: reader.lengthPrefixed(), revision: reader.u64() };
}

function encodeLeasedValue(value: StoredValue, lease: LeaseId): Uint8Array {
  const writer = new ByteWriter();
  encodeLeaseId(writer, lease);
  writer.raw(value.bytes);
  const stored = encodeValue({ ...value, lease: undefined, bytes: writer.finish() });
  stored[0] = value.isLeaseKept === true ? keptLeaseValueVersion : leasedValueVersion;
  return stored;
}

export function encodeValue(value: StoredValue): Uint8Array {
  if (value.lease !== undefined) return encodeLeasedValue(value, value.lease);
  const headerBytes = valueHeaderBytes + (value.type === undefined ? 0 : 1);
  const bytes = allocateScratch(headerBytes + value.bytes.length);
  bytes[0] = valueFormatVersion;
  bytes[1] = encodeType(value.type);
  if (value.type !== undefined)
    bytes[valueHeaderBytes] = value.isExpanded === true ? expandedForm : packedForm;
  bytes.writeUInt32BE(0, 2);
  bytes.writeUInt32BE(Math.floor(value.revision / 2 ** 32), 6);
  bytes.writeUInt32BE(value.revision >>> 0, 10);
  bytes.writeUInt16BE(value.ordinal, 14);
  bytes.writeUInt32BE(Math.floor(value.expiresAtMs / 2 ** 32), 16);
  bytes.writeUInt32BE(value.expiresAtMs >>> 0, 20);
  bytes.set(value.bytes, headerBytes);
  return bytes;
}

/** Decodes a value record. The `bytes` of the result alias `stored`. */
export function decodeValue(stored: Uint8Array): StoredValue {
  const bytes = asBuffer(stored);
  if (!namesLease(bytes)) {
    checkVersion(bytes[0] ?? 0, valueFormatVersion, 'value');
    return decodeFields(bytes);
  }
  const value = decodeFields(bytes);
  const reader = new ByteReader(value.bytes);
  const lease = decodeLeaseId(reader);
  const leased = { ...value, lease, bytes: value.bytes.subarray(reader.position) };
  return bytes[0] === keptLeaseValueVersion ? { ...leased, isLeaseKept: true } : leased;
}

function namesLease(stored: Uint8Array): boolean {
  return stored[0] === leasedValueVersion || stored[0] === keptLeaseValueVersion;
}

/** Decodes what all versions have in common. A lease id remains at the start of `bytes`. */
function decodeFields(bytes: Buffer): StoredValue {
  if (bytes.length < valueHeaderBytes)
    throw new RangeError(`value of ${bytes.length} bytes, its head has ${valueHeaderBytes}`);
  const value = {
    revision: readU64(bytes, 6),
    ordinal: bytes.readUInt16BE(14),
    expiresAtMs: readU64(bytes, expiryOffset),
    bytes: bytes.subarray(valueHeaderBytes),
  };
  const type = decodeStoredType(bytes[1] ?? 0);
  if (type === undefined) return value;
  const form = value.bytes[0] ?? 0;
  if (form !== packedForm) checkVersion(form, expandedForm, `form of a ${type}`);
  const isExpanded = form === expandedForm;
  const { revision, ordinal, expiresAtMs } = value;
  return { revision, ordinal, expiresAtMs, type, isExpanded, bytes: value.bytes.subarray(1) };
}

/** Returns a short record with the same revision, expiry, type, form and lease, but without content. */
export function copyValueHead(stored: Uint8Array): Uint8Array {
  // Whether a hash with expiring fields still exists depends on its metadata, which is short.
  if (stored[1] === hashTypeCode && readExpirySummary(decodeValue(stored)) !== undefined)
    return Buffer.from(stored);
  const contentBytes = namesLease(stored) ? decodeValue(stored).bytes.length : undefined;
  const length = contentBytes === undefined ? valueHeaderBytes + 1 : stored.length - contentBytes;
  return Buffer.from(stored.subarray(0, length));
}

/** Checks the header for a string without expiry, which has no dependent records to clean up. */
export function isStringWithoutExpiry(stored: Uint8Array): boolean {
  for (let at = expiryOffset; at < valueHeaderBytes; at++) if (stored[at] !== 0) return false;
  return stored[0] === valueFormatVersion && stored[1] === stringTypeCode;
}

/** Returns the expiry of a value record, without decoding the rest. */
export function readExpiry(stored: Uint8Array): number {
  return readU64(asBuffer(stored), expiryOffset);
}

export function isLeaseRecord(stored: Uint8Array | undefined): boolean {
  return stored?.[1] === leaseTypeCode;
}

export function isStreamRecord(stored: Uint8Array | undefined): boolean {
  return stored?.[1] === streamTypeCode;
}

/** Returns the revision of a value record, and throws wherever `decodeValue` would. */
export function readRevision(stored: Uint8Array): number {
  return isStringWithoutExpiry(stored)
    ? readU64(asBuffer(stored), 6)
    : decodeValue(stored).revision;
}

/** Returns the collection id of an expanded collection, or undefined for any other value. */
export function getCollectionId(value: StoredValue | undefined): Uint8Array | undefined {
  return value?.isExpanded === true ? value.bytes.subarray(0, collectionIdBytes) : undefined;
}

/** The stored result of one completed write, used to answer its retries. */
export interface SessionEntry {
  readonly sequence: number;
  /** The operation's CRC-32, which with `length` detects a sequence reused for another write. */
  readonly hash: number;
  readonly length: number;
  readonly notAfterMs: number;
  readonly result: Uint8Array;
}

/** The deduplication state of one client in one slot. */
export interface SessionRecord {
  /** The slot's change number when this record was written, which orders its versions. */
  readonly change: number;
  /** Writes with a lower sequence number are complete, and their results may have been dropped. */
  readonly floor: number;
  /**
   * The latest deadline of the client's writes. Once log time passes it, the record can be removed.
   */
  readonly lastNotAfterMs: number;
  readonly entries: readonly SessionEntry[];
}

export function encodeSessionRecord(record: SessionRecord): Uint8Array {
  const writer = new ByteWriter();
  writer.u8(sessionVersion);
  writer.u64(record.change);
  writer.u64(record.floor);
  writer.u64(record.lastNotAfterMs);
  writer.u16(record.entries.length);
  for (const entry of record.entries) {
    writer.u64(entry.sequence);
    writer.u32(entry.hash);
    writer.u32(entry.length);
    writer.u64(entry.notAfterMs);
    writer.lengthPrefixed(entry.result);
  }
  return writer.finish();
}

export function decodeSessionRecord(stored: Uint8Array): SessionRecord {
  const reader = new ByteReader(stored);
  checkVersion(reader.u8(), sessionVersion, 'session record');
  const change = reader.u64();
  const [floor, lastNotAfterMs, count] = [reader.u64(), reader.u64(), reader.u16()];
  const entries: SessionEntry[] = [];
  for (let n = 0; n < count; n++) {
    entries.push({
      sequence: reader.u64(),
      hash: reader.u32(),
      length: reader.u32(),
      notAfterMs: reader.u64(),
      result: reader.lengthPrefixed(),
    });
  }
  reader.expectEnd('session record');
  return { change, floor, lastNotAfterMs, entries };
}
