/** Builds and sends the migration steps with which a restore or a standby copies slots into a shard. */
import type { QuorateClient } from '../../client/index.js';
import { ByteReader, ByteWriter, KiB } from '../../runtime/bytes.js';
import { RecordCursor } from '../../shard/export/backup-records.js';
import {
  encodeStep,
  type MigrationStep,
  type ScanProgress,
} from '../../shard/migration/migration-step.js';
import {
  decodeSlotState,
  type SlotMigration,
  type SlotState,
} from '../../shard/migration/slot-state.js';
import type { Slot } from '../../slots/slot.js';
import { decodeRecords } from '../format/records.js';

/**
 * The source shard id in the migration steps of a restore. The data comes from files, so the id is
 * 0, which no real shard has.
 */
export const sourceShardId = 0;
export const chunkBytesMax = 512 * KiB;
const chunkRecordsMax = 2048;

export interface CopyProgress {
  /** True if the shard has received all records of the slot. */
  readonly copied: boolean;
  /** The number of records that the shard has received. */
  readonly sent: number;
}

export interface SlotCopy extends CopyProgress {
  readonly slot: Slot;
  /** All records of the slot, including those that the shard has received. */
  readonly blocks: AsyncIterable<Uint8Array>;
}

export function readCopyProgress({ cursor, copied }: SlotMigration): CopyProgress {
  return { copied, sent: cursor.byteLength === 0 ? 0 : new ByteReader(cursor).u64() };
}

/** Executes steps on the shard's leader, and returns the resulting states of `slots`. */
export async function sendSteps(
  client: Pick<QuorateClient, 'stepMigration'>,
  shardId: number,
  steps: readonly MigrationStep[],
  slots: readonly Slot[],
): Promise<readonly SlotState[]> {
  const encoded = steps.map((step) => {
    const writer = new ByteWriter();
    encodeStep(writer, step);
    return writer.finish();
  });
  const { states } = await client.stepMigration({ shardId, steps: encoded, slots: [...slots] });
  return states.map(decodeSlotState);
}

/** Yields the chunks that complete the copies in the import `id`. Small slots share a chunk. */
export async function* buildScanSteps(
  id: number,
  copies: readonly SlotCopy[],
  isPacked: boolean,
): AsyncGenerator<MigrationStep> {
  let [parts, bytes]: [ScanPart[], number] = [[], 0];
  for (const copy of copies)
    for await (const part of readScanParts(copy)) {
      parts.push(part);
      bytes += part.records.length;
      if (bytes < chunkBytesMax) continue;
      yield buildScanStep(id, parts, isPacked);
      [parts, bytes] = [[], 0];
    }
  if (parts.length > 0) yield buildScanStep(id, parts, isPacked);
}

/** Consecutive records of a slot. A backup stores them in the encoding of a packed chunk. */
interface ScanPart extends ScanProgress {
  readonly slot: Slot;
  readonly records: Uint8Array;
}

/**
 * Yields the records that the shard does not have yet. The import cursor is the number of records
 * already sent.
 */
async function* readScanParts({ slot, blocks, sent, copied }: SlotCopy): AsyncGenerator<ScanPart> {
  if (copied) return;
  let [recordsRead, after] = [0, sent];
  // A part is held back until the next record is read, which tells whether it ends the slot.
  let held: ScanPart | undefined;
  for await (const block of blocks) {
    let start = 0;
    for (const record = new RecordCursor(block); record.advance();) {
      if (record.isTombstone) throw new RangeError('only an increment may contain tombstones');
      const end = record.endOffset;
      if (++recordsRead <= sent) start = end;
      const isFull = end - start >= chunkBytesMax || recordsRead - after >= chunkRecordsMax;
      if (end === start || (!isFull && end < block.length)) continue;
      if (held !== undefined) yield held;
      const cursors = { after: encodeCursor(after), next: encodeCursor(recordsRead) };
      held = { slot, ...cursors, end: false, records: block.subarray(start, end) };
      [start, after] = [end, recordsRead];
    }
  }
  const cursor = encodeCursor(after);
  yield {
    ...(held ?? { slot, after: cursor, next: cursor, records: new Uint8Array() }),
    end: true,
  };
}

function buildScanStep(id: number, parts: readonly ScanPart[], isPacked: boolean): MigrationStep {
  if (!isPacked)
    return {
      kind: 'chunk',
      id,
      peer: sourceShardId,
      parts: parts.map(({ slot, after, next, end, records }) => ({
        slot,
        progress: { kind: 'scan', after, next, end },
        records: [...decodeRecords(records)],
      })),
    };
  return {
    kind: 'packedChunk',
    id,
    peer: sourceShardId,
    parts: parts.map(({ slot, after, next, end, records: { length } }) => ({
      slot,
      after,
      next,
      end,
      length,
    })),
    records: Buffer.concat(parts.map(({ records }) => records)),
  };
}

/**
 * Encodes a record count as an import cursor. Zero is the empty cursor, with which every new import
 * starts.
 */
function encodeCursor(sent: number): Uint8Array {
  const writer = new ByteWriter();
  if (sent > 0) writer.u64(sent);
  return writer.finish();
}
