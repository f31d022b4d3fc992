/**
 * Binary encoding of hash field expiry. A hash with an expiring field
 * is always expanded. Such a field has its own element type, and an entry in the score index whose
 * score is the expiry. All stored times are log times.
 *
 *   content of an expiring field = expiry f64, value
 *   expiry summary = expiring count u64, expired count u64, watermark u64,
 *                    first expiring id and first expired id (each: length u32, bytes)
 *
 * The summary follows the hash's other metadata (collections.ts), unless both counts are 0.
 */
import { asBuffer, ByteReader, ByteWriter, noBytes } from '../../../runtime/bytes.js';
import { decodeElement, decodeSortableScore, metadataBytes } from '../element-codec.js';

const expiryBytes = 8;
/** A longer index id is stored truncated, which keeps it a valid lower bound. */
export const summaryIdBytesMax = 256;

export interface ExpirySummary {
  /** The number of visible fields that have an expiry. */
  readonly expiringCount: number;
  /** The number of fields that have expired, but whose records are not yet purged. */
  readonly expiredCount: number;
  /** A stored field has expired if its expiry is at or before this time. */
  readonly watermarkMs: number;
  /** The index id of the visible field that expires first. */
  readonly firstExpiringId: Buffer;
  /**
   * A lower bound for the index ids of the expired fields. A purge starts here, so that it need not
   * pass the tombstones of earlier purges.
   */
  readonly firstExpiredId: Buffer;
}

export const emptySummary: ExpirySummary = {
  expiringCount: 0,
  expiredCount: 0,
  watermarkMs: 0,
  firstExpiringId: noBytes,
  firstExpiredId: noBytes,
};

export function encodeExpirySummary(summary: ExpirySummary): Uint8Array {
  if (summary.expiringCount + summary.expiredCount === 0) return noBytes;
  const writer = new ByteWriter();
  writer.u64(summary.expiringCount);
  writer.u64(summary.expiredCount);
  writer.u64(summary.watermarkMs);
  writer.lengthPrefixed(summary.firstExpiringId.subarray(0, summaryIdBytesMax));
  writer.lengthPrefixed(summary.firstExpiredId.subarray(0, summaryIdBytesMax));
  return writer.finish();
}

interface ValueRecord {
  readonly type?: string | undefined;
  readonly isExpanded?: boolean | undefined;
  readonly bytes: Uint8Array;
}

/** Returns the expiry summary of a decoded value record, or undefined if it has none. */
export function readExpirySummary(value: ValueRecord): ExpirySummary | undefined {
  if (value.type !== 'hash' || value.isExpanded !== true || value.bytes.length <= metadataBytes)
    return undefined;
  const reader = new ByteReader(value.bytes.subarray(metadataBytes));
  return {
    expiringCount: reader.u64(),
    expiredCount: reader.u64(),
    watermarkMs: reader.u64(),
    firstExpiringId: asBuffer(reader.lengthPrefixed()),
    firstExpiredId: asBuffer(reader.lengthPrefixed()),
  };
}

/** Returns the time at which the next visible field is due, or Infinity if none has an expiry. */
export function findNextExpiry({ expiringCount, firstExpiringId } = emptySummary): number {
  return expiringCount === 0 ? Infinity : decodeSortableScore(firstExpiringId);
}

export function encodeExpiringField(value: Buffer, expiresAtMs: number): Buffer {
  const content = Buffer.allocUnsafe(expiryBytes + value.length);
  content.set(value, content.writeDoubleBE(expiresAtMs));
  return content;
}

/** Decodes the element record of any hash field. The expiry is 0 if the field has none. */
export function decodeField(record: Uint8Array): { value: Buffer; expiresAtMs: number } {
  const element = decodeElement(record);
  const content = asBuffer(element.content);
  return element.type === 'expiringField'
    ? { value: content.subarray(expiryBytes), expiresAtMs: content.readDoubleBE() }
    : { value: content, expiresAtMs: 0 };
}
