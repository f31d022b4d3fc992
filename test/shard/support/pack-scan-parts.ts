/** Builds packed chunks for tests, without an engine. */
import { ByteWriter } from '../../../src/runtime/bytes.js';
import {
  encodeRecord,
  type ChunkPart,
  type PackedChunk,
  type PackedPart,
} from '../../../src/shard/migration/migration-step.js';

/** Converts parts of a scan to a packed chunk with the same effect. */
export function packScanParts(parts: readonly ChunkPart[]): PackedChunk {
  const writer = new ByteWriter();
  const packed = parts.map(({ slot, progress, records }): PackedPart => {
    if (progress.kind !== 'scan') throw new TypeError('a packed chunk cannot hold changes');
    const start = writer.size;
    for (const record of records) encodeRecord(writer, record);
    const { after, next, end } = progress;
    return { slot, after, next, end, length: writer.size - start };
  });
  return { parts: packed, records: writer.finish() };
}
