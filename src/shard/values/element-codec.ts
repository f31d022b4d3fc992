/**
 * Records of a collection that has one for each of its elements. Their keys begin with the *birth* of the collection:
 * bytes that the leader has chosen when the elements got their own records, and that never come back. So RENAME moves
 * the value record alone, and a new collection under the same key never meets old elements.
 *
 *   element     = version u8, type u8 (collection-type.ts), change number u64, content
 *   its key     = birth, then of a list: number in 7 bytes; of others: hash of the name u32, name
 *   content     = of a hash or list: the value; of a sorted set: score f64; of a set: nothing
 *   score index = key: birth, score in 8 bytes that sort like the number, member; no value. Each replica computes it.
 *   garbage     = version u8, change number u64, due u64; key: birth of a collection that is gone
 */
import { encodeType, decodeType, type CollectionType } from './collection-type.js';

export const collectionIdBytes = 12;
const version = 1;
const headerBytes = 10;
const hashBytes = 4;

export interface StoredElement {
  readonly type: CollectionType;
  /** The slot's change that wrote it (rule D20). */
  readonly change: number;
  readonly content: Uint8Array;
}

/** A collection that is gone, and whose elements are removed little by little. */
export interface GarbageMarker {
  readonly change: number;
  /** Log time of its end: its place among what expires. */
  readonly dueMs: number;
}

export function encodeElement({ type, change, content }: StoredElement): Uint8Array {
  const bytes = Buffer.allocUnsafe(headerBytes + content.byteLength);
  bytes[0] = version;
  bytes[1] = encodeType(type);
  bytes.writeBigUInt64BE(BigInt(change), 2);
  bytes.set(content, headerBytes);
  return bytes;
}

/** The content of the result aliases `stored`. Throws RangeError for other bytes: damage, or a newer program. */
export function decodeElement(stored: Uint8Array): StoredElement {
  const bytes = checkRecordHeader(stored, headerBytes, 'element');
  const type = decodeType(bytes[1] ?? 0);
  if (type === undefined) throw new RangeError('an element of a string');
  return { type, change: Number(bytes.readBigUInt64BE(2)), content: bytes.subarray(headerBytes) };
}

/** The content alone, which costs less. */
export function decodeElementContent(stored: Uint8Array): Uint8Array {
  if (stored[0] !== version || stored.byteLength < headerBytes)
    return decodeElement(stored).content;
  return stored.subarray(headerBytes);
}

export function encodeGarbage({ change, dueMs }: GarbageMarker): Uint8Array {
  const bytes = Buffer.allocUnsafe(17);
  bytes[0] = version;
  bytes.writeBigUInt64BE(BigInt(change), 1);
  bytes.writeBigUInt64BE(BigInt(dueMs), 9);
  return bytes;
}

export function decodeGarbage(stored: Uint8Array): GarbageMarker {
  const bytes = checkRecordHeader(stored, 17, 'garbage');
  return { change: Number(bytes.readBigUInt64BE(1)), dueMs: Number(bytes.readBigUInt64BE(9)) };
}

function checkRecordHeader(stored: Uint8Array, bytesMin: number, recordName: string): Buffer {
  const bytes = Buffer.from(stored.buffer, stored.byteOffset, stored.byteLength);
  if (bytes[0] !== version)
    throw new RangeError(
      `${recordName} of version ${bytes[0] ?? 0}, this program knows ${version}`,
    );
  if (bytes.byteLength < bytesMin)
    throw new RangeError(`${recordName} of ${bytes.byteLength} bytes`);
  return bytes;
}

/** Where the score index has a member of a sorted set; undefined for an element of another type. */
export function encodeScoreKey(
  key: Uint8Array,
  { type, content }: Pick<StoredElement, 'type' | 'content'>,
): Uint8Array | undefined {
  if (type !== 'zset') return undefined;
  return Buffer.concat([
    key.subarray(0, collectionIdBytes),
    encodeSortableScore(Buffer.from(content).readDoubleBE()),
    key.subarray(collectionIdBytes + hashBytes),
  ]);
}

/** Bytes that sort like the numbers; -0 is 0. */
export function encodeSortableScore(score: number): Buffer {
  const bytes = Buffer.allocUnsafe(8);
  bytes.writeDoubleBE(score + 0);
  const isNegative = (bytes[0] ?? 0) >= 0x80;
  if (!isNegative) bytes[0] = (bytes[0] ?? 0) | 0x80;
  else for (let at = 0; at < 8; at++) bytes[at] = ~(bytes[at] ?? 0);
  return bytes;
}

export function decodeSortableScore(sortable: Uint8Array): number {
  const bytes = Buffer.from(sortable.subarray(0, 8));
  const isNegative = (bytes[0] ?? 0) < 0x80;
  if (!isNegative) bytes[0] = (bytes[0] ?? 0) & 0x7f;
  else for (let at = 0; at < 8; at++) bytes[at] = ~(bytes[at] ?? 0);
  return bytes.readDoubleBE();
}
