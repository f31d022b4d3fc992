/** The records of a slot as a backup has them: whole ones, one after the other. */
import { KeyKind } from '../../storage/index.js';
import { ByteReader } from '../bytes.js';
import { addChecksum, computeRecordChecksum } from '../shard/apply/content-checksum.js';
import { decodeRecord, type MigrationRecord } from '../shard/migration/migration-step.js';

export type SavedRecord = MigrationRecord & { readonly stored: Uint8Array };

/** Reads whole records, which alias `piece`. Throws RangeError for other bytes. */
export function* recordsIn(piece: Uint8Array): Generator<SavedRecord> {
  for (const reader = new ByteReader(piece); reader.remaining > 0;) {
    const { stored, ...record } = decodeRecord(reader);
    if (stored === undefined || record.kind === KeyKind.session)
      throw new RangeError('a backup has neither sessions nor removed records');
    yield { ...record, stored };
  }
}

/** Numbers that a shard has of a slot's content, too (slot-state.ts). */
export interface Content {
  readonly keys: number;
  readonly bytes: number;
  readonly sum: number;
}

export const noContent: Content = { keys: 0, bytes: 0, sum: 0 };

export function addContent(a: Content, b: Content): Content {
  return { keys: a.keys + b.keys, bytes: a.bytes + b.bytes, sum: addChecksum(a.sum, b.sum) };
}

export function contentOf(piece: Uint8Array): Content {
  let [keys, bytes, sum] = [0, 0, 0];
  for (const { kind, key, stored } of recordsIn(piece)) {
    if (kind === KeyKind.value) keys++;
    bytes += key.byteLength + stored.byteLength;
    sum = addChecksum(sum, computeRecordChecksum(kind, key, stored));
  }
  return { keys, bytes, sum };
}
