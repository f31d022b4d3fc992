/**
 * Reads the scan of a migration as packed chunks, in a worker thread. A slot of a small shard has
 * only a few records, so one chunk spans many slots, which are read with one iterator. The records
 * and cursors are those of `readScanPart`.
 */
import type { Engine, EngineTask, RangeReader } from '../../../storage/index.js';
import { slotRange, transferWithResult } from '../../../storage/index.js';
import { ByteWriter } from '../../runtime/bytes.js';
import type { Pause } from '../../runtime/time-slice.js';
import type { Slot } from '../../slots/slot.js';
import {
  encodeRecordCursor,
  listScanRanges,
  toMigrationRecord,
  type ChunkLimits,
} from './slot-export.js';
import {
  encodeRecord,
  type MigrationRecord,
  type PackedChunk,
  type PackedPart,
} from '../migration/migration-step.js';
import type { SlotState } from '../migration/slot-state.js';

/** The place where the scan of a slot continues. */
export interface ScanPosition {
  readonly slot: Slot;
  readonly cursor: Uint8Array;
}

export interface ExportedChunk extends PackedChunk {
  readonly recordCount: number;
  /** The total size of the records' keys and values. */
  readonly bytes: number;
}

/** The applied state of the source shard. */
interface SourceState {
  readonly engine: Engine;
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  slotState(slot: Slot): SlotState;
}

interface ExportRequest {
  readonly prefix: Uint8Array;
  readonly positions: readonly (ScanPosition & Pick<SlotState, 'instance' | 'bytes'>)[];
  readonly limits: ChunkLimits;
}

/** The bytes that `encodeRecord` adds to a key and its value. */
const recordOverheadBytes = 17;

/**
 * Reads one chunk that continues the scans at `positions`, which must be in slot order. Its parts
 * belong to the first of these slots, and all but the last one end their scan. An oversized record
 * is sent alone. `pause` is awaited after the read; if it rejects, the export fails.
 */
export async function readPackedChunk(
  source: SourceState,
  positions: readonly ScanPosition[],
  limits: ChunkLimits,
  pause?: Pause,
): Promise<ExportedChunk> {
  const { engine, prefix } = source;
  const described = positions.map(({ slot, cursor }) => {
    const { instance, bytes } = source.slotState(slot);
    return { slot, cursor, instance, bytes };
  });
  const range = {
    start: slotRange(prefix, positions[0]?.slot ?? 0).start,
    end: slotRange(prefix, positions.at(-1)?.slot ?? 0).end,
  };
  const bytes = Math.min(limits.bytesMax, sumBytes(described));
  const request = { prefix, positions: described, limits };
  const chunk = await engine.runTask(packScan, request, { range, writtenRanges: [], bytes });
  await pause?.();
  return chunk;
}

function sumBytes(positions: ExportRequest['positions']): number {
  return positions.reduce((sum, { bytes }) => sum + bytes, 0);
}

export const packScan: EngineTask<ExportRequest, ExportedChunk> = {
  module: import.meta.url,
  name: 'packScan',
  run: (reader, { prefix, positions, limits }) => {
    const packer = new ScanPacker(limits, sumBytes(positions));
    for (const position of positions) if (!packer.addSlot(reader, prefix, position)) break;
    return packer.finish();
  },
};

class ScanPacker {
  private readonly limits: ChunkLimits;
  private readonly writer: ByteWriter;
  private readonly parts: PackedPart[] = [];
  private recordCount = 0;

  constructor(limits: ChunkLimits, slotBytes: number) {
    this.limits = limits;
    this.writer = new ByteWriter(Math.min(limits.bytesMax, 2 * slotBytes));
  }

  /** Adds as much of a slot as fits. Returns true if its scan has ended. */
  addSlot(
    reader: RangeReader,
    prefix: Uint8Array,
    position: ExportRequest['positions'][number],
  ): boolean {
    const { slot, cursor: after, bytes } = position;
    const start = this.writer.size;
    let last: MigrationRecord | undefined;
    let end = true;
    // An empty slot needs no read. Records that were added since are sent as changes.
    for (const range of bytes === 0 ? [] : listScanRanges(prefix, position, after)) {
      for (const pair of reader.read(range)) {
        const record = toMigrationRecord(pair);
        end = this.hasRoomFor(record.key.length + pair.value.length);
        if (!end) break;
        encodeRecord(this.writer, record);
        this.recordCount++;
        last = record;
      }
      if (!end) break;
    }
    if (last === undefined && !end) return false;
    const next = last === undefined ? after : encodeRecordCursor(last);
    this.parts.push({ slot, after, next, end, length: this.writer.size - start });
    return end;
  }

  private hasRoomFor(bytes: number): boolean {
    const { bytesMax, lengthMax } = this.limits;
    if (this.recordCount === 0) return true;
    const size = this.writer.size + bytes + recordOverheadBytes;
    return size <= bytesMax && this.recordCount < lengthMax;
  }

  finish(): ExportedChunk {
    const { parts, recordCount } = this;
    const records = transferWithResult(this.writer.finish());
    const bytes = records.length - recordCount * recordOverheadBytes;
    return { parts, records, recordCount, bytes };
  }
}
