/**
 * Binary encoding of expanded collections, which have one record per element. Element keys start
 * with a *collection id*, not with the user key. The leader chooses the id when it expands the
 * collection, and ids are never reused. So RENAME moves only the value record, and a collection
 * recreated under the same key never sees old elements.
 *
 *   element     = version u8, type u8 (collection-type.ts), change number u64, content
 *   element key = collection id, then for a list: sequence number (7 bytes);
 *                 for other types: hash of the name u32, name. For streams, see stream/stream-codec.ts
 *   content     = hash or list: the value; sorted set: score f64; set: empty;
 *                 hash field with an expiry: see field-expiry/field-codec.ts
 *   score index = key: collection id, sortable score (8 bytes), member; the value is empty.
 *                 Each replica derives this index from the elements.
 *   garbage     = version u8, change number u64, due u64; key: id of a deleted collection
 */
import { asBuffer } from '../../runtime/bytes.js';
import { encodeElementType, decodeElementType, type ElementType } from './collection-type.js';

export const collectionIdBytes = 12;
/** The size of the metadata that all expanded collections have (see collections.ts). */
export const metadataBytes = collectionIdBytes + 24;
export const scoreBytes = 8;
const formatVersion = 1;
const headerBytes = 10;
const hashBytes = 4;

export interface StoredElement {
  readonly type: ElementType;
  /** The number of the slot change that wrote this element. */
  readonly change: number;
  readonly content: Uint8Array;
}

/** Marks a deleted collection whose elements are being removed in the background. */
export interface GarbageMarker {
  readonly change: number;
  /** The log time of the deletion, which is the marker's due time in the expiry index. */
  readonly dueMs: number;
}

export function encodeElement({ type, change, content }: StoredElement): Uint8Array {
  const bytes = Buffer.allocUnsafe(headerBytes + content.byteLength);
  bytes[0] = formatVersion;
  bytes[1] = encodeElementType(type);
  bytes.writeUInt32BE(Math.floor(change / 2 ** 32), 2);
  bytes.writeUInt32BE(change >>> 0, 6);
  bytes.set(content, headerBytes);
  return bytes;
}

/** Decodes an element whose content aliases `stored`. Throws RangeError if corrupt or too new. */
export function decodeElement(stored: Uint8Array): StoredElement {
  const bytes = checkRecordHeader(stored, headerBytes, 'element');
  const type = decodeElementType(bytes[1] ?? 0);
  return { type, change: Number(bytes.readBigUInt64BE(2)), content: bytes.subarray(headerBytes) };
}

/** Decodes only the content of an element, which is faster than `decodeElement`. */
export function decodeElementContent(stored: Uint8Array): Uint8Array {
  if (stored[0] !== formatVersion || stored.byteLength < headerBytes)
    return decodeElement(stored).content;
  return stored.subarray(headerBytes);
}

export function encodeGarbageMarker({ change, dueMs }: GarbageMarker): Uint8Array {
  const bytes = Buffer.allocUnsafe(17);
  bytes[0] = formatVersion;
  bytes.writeBigUInt64BE(BigInt(change), 1);
  bytes.writeBigUInt64BE(BigInt(dueMs), 9);
  return bytes;
}

export function decodeGarbageMarker(stored: Uint8Array): GarbageMarker {
  const bytes = checkRecordHeader(stored, 17, 'garbage');
  return { change: Number(bytes.readBigUInt64BE(1)), dueMs: Number(bytes.readBigUInt64BE(9)) };
}

function checkRecordHeader(stored: Uint8Array, bytesMin: number, recordName: string): Buffer {
  const bytes = asBuffer(stored);
  if (bytes[0] !== formatVersion)
    throw new RangeError(
      `${recordName} of version ${bytes[0] ?? 0}, this program knows ${formatVersion}`,
    );
  if (bytes.byteLength < bytesMin)
    throw new RangeError(`${recordName} of ${bytes.byteLength} bytes`);
  return bytes;
}

/**
 * Returns the score index key for the record of a sorted set member or an expiring field, or undefined
 * for other types. Every replica calls this for each element, so it allocates only the result.
 */
export function deriveScoreKey(key: Uint8Array, stored: Uint8Array): Uint8Array | undefined {
  const record = checkRecordHeader(stored, headerBytes, 'element');
  const type = decodeElementType(record[1] ?? 0);
  if (type !== 'zset' && type !== 'expiringField') return undefined;
  const idBytes = Math.min(key.length, collectionIdBytes);
  const nameBytes = Math.max(0, key.length - collectionIdBytes - hashBytes);
  const scoreKey = Buffer.allocUnsafe(idBytes + scoreBytes + nameBytes);
  // Copying the key to the end of the buffer puts the name in place. The id and the score go before it.
  scoreKey.set(key, scoreKey.length - key.length);
  for (let at = 0; at < idBytes; at++) scoreKey[at] = key[at] ?? 0;
  writeSortableScore(scoreKey, idBytes, record.readDoubleBE(headerBytes));
  return scoreKey;
}

/** Encodes a score so that byte order equals numeric order. -0 is encoded as 0. */
export function encodeSortableScore(score: number): Buffer {
  const bytes = Buffer.allocUnsafe(scoreBytes);
  writeSortableScore(bytes, 0, score);
  return bytes;
}

function writeSortableScore(bytes: Buffer, from: number, score: number): void {
  bytes.writeDoubleBE(score + 0, from);
  const isNegative = (bytes[from] ?? 0) >= 0x80;
  if (!isNegative) bytes[from] = (bytes[from] ?? 0) | 0x80;
  else for (let at = from; at < from + scoreBytes; at++) bytes[at] = ~(bytes[at] ?? 0);
}

const scoreScratch = new DataView(new ArrayBuffer(scoreBytes));

export function decodeSortableScore(sortable: Uint8Array): number {
  const isNegative = (sortable[0] ?? 0) < 0x80;
  for (let at = 0; at < scoreBytes; at++) {
    const flippedBits = isNegative ? 0xff : at === 0 ? 0x80 : 0;
    scoreScratch.setUint8(at, (sortable[at] ?? 0) ^ flippedBits);
  }
  return scoreScratch.getFloat64(0);
}

/** Returns the lowest element id that is higher than `id`. */
export function successorId(id: Buffer): Buffer {
  return Buffer.concat([id], id.length + 1);
}
