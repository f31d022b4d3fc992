/**
 * Serialises a Raft snapshot of a state machine as a stream of checksummed chunks.
 *
 * A chunk starts with version u8, kind u8 (0 pairs, 1 end) and sequence u32. A pairs chunk continues with a
 * packed chunk (packed-chunk.ts). The end chunk holds the total number of pairs as u64. Every chunk ends with
 * a CRC-32 of its other bytes. So a truncated stream is detected by its missing end chunk, and a lost chunk by
 * a gap in the sequence. Engine tasks encode and decode the chunks, so the event loop only hands them on.
 */
import { crc32 } from 'node:zlib';
import { asBuffer } from './buffers.js';
import type { Engine, EngineTask, EngineScan, KeyRange, ScanTask } from './engine.js';
import { getNextKey } from './keys.js';
import { ChunkPacker, packedChunkBytes, unpackChunk } from './packed-chunk.js';
import { transferWithResult } from './reply-transfers.js';
import { joinUint64 } from './uint64.js';

const chunkFormatVersion = 1;
const chunkKind = { pairs: 0, end: 1 } as const;
const chunkHeaderBytes = 6;
const crcBytes = 4;

/** Thrown when a snapshot stream is corrupt, truncated or out of order. None of its data may be used. */
export class SnapshotDamaged extends Error {
  override readonly name = 'SnapshotDamaged';
}

/** The chunks of a snapshot. The scan is closed when the caller finishes or leaves the loop, or calls `discard`. */
export interface SnapshotStream extends AsyncIterable<Uint8Array> {
  discard(): Promise<void>;
}

/** Opens a stream of the pairs in a range. The caller must keep the range unchanged until this resolves. */
export async function exportSnapshot(
  engine: Engine,
  range: KeyRange,
  chunkBytes = packedChunkBytes,
): Promise<SnapshotStream> {
  const scan = await engine.openScan(range);
  return createSnapshotStream(scan, () => scan.run(readSnapshotChunk, { range, chunkBytes }));
}

/** Streams a snapshot from an open scan. Each call of `readChunk` returns the next chunk. */
export function createSnapshotStream(
  scan: EngineScan,
  readChunk: () => Promise<Uint8Array>,
): SnapshotStream {
  return {
    [Symbol.asyncIterator]: () => streamChunks(scan, readChunk),
    discard: () => scan.close(),
  };
}

interface ExportRequest {
  readonly range: KeyRange;
  readonly chunkBytes: number;
}

async function* streamChunks(
  scan: EngineScan,
  readChunk: () => Promise<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  try {
    for (;;) {
      const chunk = await readChunk();
      const isEnd = chunk[1] === chunkKind.end;
      yield chunk;
      if (isEnd) return;
    }
  } finally {
    await scan.close();
  }
}

/** Each step returns the next chunk of the stream. */
export const readSnapshotChunk: ScanTask<ExportRequest, Uint8Array> = {
  module: import.meta.url,
  name: 'readSnapshotChunk',
  start: (reader) => {
    let [sequence, pairs] = [0, 0];
    let nextKey: Uint8Array | undefined;
    return ({ range, chunkBytes }) => {
      const packer = new ChunkPacker();
      for (const pair of reader.read({ start: nextKey ?? range.start, end: range.end })) {
        packer.add(pair);
        if (packer.bytes >= chunkBytes) break;
      }
      if (packer.lastKey === undefined) return encodeEndChunk(sequence, pairs);
      nextKey = getNextKey(packer.lastKey);
      pairs += packer.pairs;
      const chunk = transferWithResult(packer.finish(chunkHeaderBytes, crcBytes));
      return writeChunkHeaderAndChecksum(chunk, chunkKind.pairs, sequence++);
    };
  },
};

function writeChunkHeaderAndChecksum(chunk: Buffer, kind: number, sequence: number): Uint8Array {
  chunk[0] = chunkFormatVersion;
  chunk[1] = kind;
  chunk.writeUInt32BE(sequence, 2);
  const end = chunk.length - crcBytes;
  chunk.writeUInt32BE(crc32(chunk.subarray(0, end)), end);
  return chunk;
}

function encodeEndChunk(sequence: number, pairs: number): Uint8Array {
  const chunk = Buffer.allocUnsafe(chunkHeaderBytes + 8 + crcBytes);
  chunk.writeUInt32BE(Math.floor(pairs / 2 ** 32), chunkHeaderBytes);
  chunk.writeUInt32BE(pairs >>> 0, chunkHeaderBytes + 4);
  return writeChunkHeaderAndChecksum(chunk, chunkKind.end, sequence);
}

/** What a received chunk held. `count` is the number of pairs: in the chunk, or for `end` in the whole stream. */
type ChunkContent =
  | { readonly kind: 'pairs' | 'end'; readonly count: number }
  | { readonly kind: 'damaged'; readonly reason: string };

interface ReceivedChunk {
  readonly bytes: Uint8Array;
  /** The sequence number that the chunk must have. */
  readonly sequence: number;
  /** The prefix of the receiving replica's keys. */
  readonly prefix: Uint8Array;
}

/** Verifies a chunk, and writes its pairs unless it is damaged. */
export const writeSnapshotChunk: EngineTask<ReceivedChunk, ChunkContent> = {
  module: import.meta.url,
  name: 'writeSnapshotChunk',
  run: (store, { bytes, sequence, prefix }) => {
    const chunk = asBuffer(bytes);
    const reason = findDamage(chunk, sequence);
    if (reason !== undefined) return { kind: 'damaged', reason };
    const body = chunk.subarray(chunkHeaderBytes, -crcBytes);
    if (chunk[1] === chunkKind.end && body.length === 8)
      return { kind: 'end', count: joinUint64(body.readUInt32BE(0), body.readUInt32BE(4)) };
    const pairs = chunk[1] === chunkKind.pairs ? unpackChunk(body, prefix) : undefined;
    if (pairs === undefined)
      return { kind: 'damaged', reason: `snapshot chunk ${sequence} is malformed` };
    for (const { key, value } of pairs) store.put(key, value);
    return { kind: 'pairs', count: pairs.length };
  },
};

/** Describes what is wrong with a chunk's checksum or header, or returns undefined if nothing is. */
function findDamage(chunk: Buffer, sequence: number): string | undefined {
  const end = chunk.length - crcBytes;
  if (end < chunkHeaderBytes || crc32(chunk.subarray(0, end)) !== chunk.readUInt32BE(end))
    return `snapshot chunk ${sequence}: checksum does not match`;
  if (chunk[0] !== chunkFormatVersion)
    return `snapshot chunk version ${chunk[0]}, this binary supports ${chunkFormatVersion}`;
  if (chunk.readUInt32BE(2) !== sequence)
    return `snapshot chunk ${chunk.readUInt32BE(2)} where ${sequence} was due`;
  return undefined;
}

/**
 * Replaces all keys of the target range with those of the stream. The import is neither synced nor atomic, so
 * the caller writes a restoring marker first and removes it in a synced batch afterwards. If this throws
 * SnapshotDamaged, the range is incomplete and the marker must stay.
 */
export async function importSnapshot(
  engine: Engine,
  target: { readonly prefix: Uint8Array; readonly range: KeyRange },
  chunks: AsyncIterable<Uint8Array>,
): Promise<void> {
  const { prefix, range } = target;
  await engine.clear(range);
  let sequence = 0;
  let count = 0;
  let expectedCount: number | undefined;
  for await (const bytes of chunks) {
    if (expectedCount !== undefined) throw new SnapshotDamaged('snapshot has data after its end');
    const chunk = { bytes, sequence: sequence++, prefix };
    const content = await engine.runTask(writeSnapshotChunk, chunk, { range, bytes: bytes.length });
    if (content.kind === 'damaged') throw new SnapshotDamaged(content.reason);
    if (content.kind === 'end') expectedCount = content.count;
    else count += content.count;
  }
  if (expectedCount !== count) {
    throw new SnapshotDamaged(
      `snapshot was cut: ${count} pairs came, ${expectedCount ?? 'no end'} announced`,
    );
  }
}
