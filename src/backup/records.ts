/**
 * Decodes and checksums the records of a slot. A backup stores them back to back, in the encoding
 * that migrations use.
 */
import { KeyKind } from '../../storage/index.js';
import { ByteReader } from '../bytes.js';
import { addChecksum, computeRecordChecksum } from '../shard/apply/content-checksum.js';
import { decodeRecord, type MigrationRecord } from '../shard/migration/migration-step.js';

export type BackupRecord = MigrationRecord & { readonly stored: Uint8Array };

/**
 * Decodes a chunk of whole records, which alias the chunk's memory. Throws RangeError for malformed
 * input.
 */
export function* decodeRecords(chunk: Uint8Array): Generator<BackupRecord> {
  for (const reader = new ByteReader(chunk); reader.remaining > 0;) {
    const { stored, ...record } = decodeRecord(reader);
    if (stored === undefined || record.kind === KeyKind.session)
      throw new RangeError('a backup must not contain session records or tombstones');
    yield { ...record, stored };
  }
}

/**
 * The key count, size and checksum of a slot's records. A shard tracks the same numbers
 * (slot-state.ts).
 */
export interface RecordTotals {
  readonly keys: number;
  readonly bytes: number;
  /** The sum of the records' checksums. */
  readonly sum: number;
}

export const emptyTotals: RecordTotals = { keys: 0, bytes: 0, sum: 0 };

export function addTotals(a: RecordTotals, b: RecordTotals): RecordTotals {
  return { keys: a.keys + b.keys, bytes: a.bytes + b.bytes, sum: addChecksum(a.sum, b.sum) };
}

export function computeTotals(chunk: Uint8Array): RecordTotals {
  let [keys, bytes, sum] = [0, 0, 0];
  for (const { kind, key, stored } of decodeRecords(chunk)) {
    if (kind === KeyKind.value) keys++;
    bytes += key.byteLength + stored.byteLength;
    sum = addChecksum(sum, computeRecordChecksum(kind, key, stored));
  }
  return { keys, bytes, sum };
}
