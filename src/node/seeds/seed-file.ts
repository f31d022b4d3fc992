/**
 * Manages founders.json, the durable state of the bootstrap protocol. It is separate from
 * identity.json, whose schema rejects unknown fields.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { readCheckedJson, writeCheckedJson } from '../../config/durable-file.js';
import { IdentityMismatch } from '../../config/identity.js';
import { messageOf } from '../../runtime/errors.js';
import { emptySeedRecord, seedRecordSchema, type SeedRecord } from './report.js';

const fileName = 'founders.json';

/** Throws IdentityMismatch if the file is damaged: the seed must not accept a second list. */
export function readSeedRecord(directory: string): SeedRecord {
  const path = join(directory, fileName);
  if (!existsSync(path)) return emptySeedRecord;
  try {
    return seedRecordSchema.parse(JSON.parse(readCheckedJson(path)));
  } catch (error) {
    throw new IdentityMismatch(
      `${path} is damaged or unreadable: ${messageOf(error)}\nCheck its owner and permissions. If it is damaged, ` +
        'move the data directory away, so that the node joins as a new one',
      { cause: error },
    );
  }
}

export function writeSeedRecord(directory: string, record: SeedRecord): void {
  writeCheckedJson(join(directory, fileName), JSON.stringify(record, undefined, 2));
}
