/** Builds in-memory cuts, so that the backup writer can be tested without a cluster. */
import { KeyKind } from '../../../storage/index.js';
import { ByteWriter } from '../../../src/runtime/bytes.js';
import { computeTotals } from '../../../src/backup/format/records.js';
import type { Cut, SlotMetadata } from '../../../src/backup/cut/slot-source.js';
import { encodeChangeList } from '../../../src/shard/export/backup-records.js';
import { encodeRecord, type MigrationRecord } from '../../../src/shard/migration/migration-step.js';
import { encodeValue } from '../../../src/shard/apply/codecs/value-codec.js';

export interface FakeSlot extends Omit<
  SlotMetadata,
  'epoch' | 'change' | 'shardSum' | 'logTimeMs'
> {
  readonly epoch?: number;
  readonly change?: number;
  /** The slot's records, grouped into chunks. */
  readonly chunks: readonly (readonly MigrationRecord[])[];
}

/** `onSent` receives each change list that is read. */
export function createFakeCut(
  slots: readonly FakeSlot[],
  clusterId = 'made',
  onSent: (list: Uint8Array) => unknown = () => undefined,
): Cut {
  return {
    clusterId,
    identity: `${clusterId}/1`,
    takenMs: 1_700_000_000_000,
    cutEndMs: 1_700_000_000_020,
    heldMs: 9,
    isConsistent: true,
    sources: slots.map(({ chunks, epoch = 1, change = 9, ...rest }) => ({
      metadata: {
        ...rest,
        epoch,
        change,
        shardSum: computeTotals(encodeRecords(chunks.flat())).sum,
        logTimeMs: 1000,
      },
      readChunks: async function* () {
        for (const records of chunks) yield await Promise.resolve(encodeRecords(records));
      },
    })),
    requestChanges: async function* (slot, since) {
      const { chunks = [] } = slots.find((each) => each.slot === slot) ?? {};
      for (const records of chunks.length === 0 ? [[]] : chunks) {
        const list = encodeChangeList(encodeRecords(records), since, chunks.length <= 1);
        onSent(list);
        yield await Promise.resolve(list);
      }
    },
    close: () => Promise.resolve(),
  };
}

export function encodeRecords(records: readonly MigrationRecord[]): Buffer {
  const writer = new ByteWriter();
  for (const record of records) encodeRecord(writer, record);
  return writer.finish();
}

export function createStringRecord(
  key: string,
  value: string | Uint8Array,
  change = 1,
): MigrationRecord {
  const stored = encodeValue({
    revision: change,
    ordinal: 0,
    expiresAtMs: 0,
    bytes: Buffer.from(value),
  });
  return { kind: KeyKind.value, key: Buffer.from(key), change, stored };
}
