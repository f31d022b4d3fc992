/**
 * Serialises a Raft snapshot of a state machine as a stream of checksummed chunks.
 *
 * A chunk starts with version u8, kind u8 (0 pairs, 1 end) and sequence u32. A pairs chunk continues with key
 * length u32, key without the replica prefix, value length u32 and value for each pair. The end chunk holds
 * the total number of pairs as u64. Every chunk ends with a CRC-32 of its other bytes. So a truncated stream
 * is detected by its missing end chunk, and a lost chunk by a gap in the sequence.
 */
import { createHash } from 'node:crypto';
import { crc32 } from 'node:zlib';
import type { Engine, EngineIterator, KeyRange, Pair } from './engine.js';
import { joinUint64 } from './uint64.js';

const chunkFormatVersion = 1;
const chunkKind = { pairs: 0, end: 1 } as const;
const chunkHeaderBytes = 6;
const crcBytes = 4;
const pageBytesMax = 256 * 1024;
const replicaPrefixBytes = 8;
/** An import writes to the engine in batches of about this size. */
const importBatchBytes = 1024 * 1024;

/** Thrown when a snapshot stream is corrupt, truncated or out of order. None of its data may be used. */
export class SnapshotDamaged extends Error {
  override readonly name = 'SnapshotDamaged';
}

/**
 * Streams the pairs of a range as chunks, as they are at the time of this call. The iterator is closed when
 * the caller finishes or leaves the loop, or calls `discard`.
 */
export function exportSnapshot(
  engine: Engine,
  range: KeyRange,
): AsyncIterable<Uint8Array> & { discard(): Promise<void> } {
  const iterator = engine.iterate({ ...range, pageBytesMax });
  return { [Symbol.asyncIterator]: () => encodeChunks(iterator), discard: () => iterator.close() };
}

async function* encodeChunks(iterator: EngineIterator): AsyncGenerator<Uint8Array> {
  let sequence = 0;
  let pairs = 0;
  try {
    for (let page = await iterator.next(); page.length > 0; page = await iterator.next()) {
      pairs += page.length;
      yield encodePairsChunk(sequence++, page);
    }
    yield encodeEndChunk(sequence, pairs);
  } finally {
    await iterator.close();
  }
}

function writeChunkHeaderAndChecksum(chunk: Buffer, kind: number, sequence: number): Uint8Array {
  chunk[0] = chunkFormatVersion;
  chunk[1] = kind;
  chunk.writeUInt32BE(sequence, 2);
  const end = chunk.length - crcBytes;
  chunk.writeUInt32BE(crc32(chunk.subarray(0, end)), end);
  return chunk;
}

function encodePairsChunk(sequence: number, pairs: readonly Pair[]): Uint8Array {
  let bytes = chunkHeaderBytes + crcBytes;
  for (const { key, value } of pairs) bytes += 8 + key.length - replicaPrefixBytes + value.length;
  const chunk = Buffer.allocUnsafe(bytes);
  let at = chunkHeaderBytes;
  for (const { key, value } of pairs) {
    at = chunk.writeUInt32BE(key.length - replicaPrefixBytes, at);
    chunk.set(key.subarray(replicaPrefixBytes), at);
    at += key.length - replicaPrefixBytes;
    at = chunk.writeUInt32BE(value.length, at);
    chunk.set(value, at);
    at += value.length;
  }
  return writeChunkHeaderAndChecksum(chunk, chunkKind.pairs, sequence);
}

function encodeEndChunk(sequence: number, pairs: number): Uint8Array {
  const chunk = Buffer.allocUnsafe(chunkHeaderBytes + 8 + crcBytes);
  chunk.writeUInt32BE(Math.floor(pairs / 2 ** 32), chunkHeaderBytes);
  chunk.writeUInt32BE(pairs >>> 0, chunkHeaderBytes + 4);
  return writeChunkHeaderAndChecksum(chunk, chunkKind.end, sequence);
}

/** A decoded chunk. The `end` chunk carries the number of pairs in the whole stream. */
type Chunk =
  | { readonly kind: 'pairs'; readonly pairs: readonly Pair[] }
  | { readonly kind: 'end'; readonly count: number };

function decodeChunk(bytes: Uint8Array, sequence: number): Chunk {
  const chunk = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  const end = chunk.length - crcBytes;
  if (end < chunkHeaderBytes || crc32(chunk.subarray(0, end)) !== chunk.readUInt32BE(end)) {
    throw new SnapshotDamaged(`snapshot chunk ${sequence}: checksum does not match`);
  }
  if (chunk[0] !== chunkFormatVersion)
    throw new SnapshotDamaged(
      `snapshot chunk version ${chunk[0]}, this binary supports ${chunkFormatVersion}`,
    );
  if (chunk.readUInt32BE(2) !== sequence) {
    throw new SnapshotDamaged(`snapshot chunk ${chunk.readUInt32BE(2)} where ${sequence} was due`);
  }
  if (chunk[1] === chunkKind.end) {
    return {
      kind: 'end',
      count: joinUint64(
        chunk.readUInt32BE(chunkHeaderBytes),
        chunk.readUInt32BE(chunkHeaderBytes + 4),
      ),
    };
  }
  return { kind: 'pairs', pairs: decodePairs(chunk.subarray(chunkHeaderBytes, end), sequence) };
}

function decodePairs(body: Buffer, sequence: number): readonly Pair[] {
  const pairs: Pair[] = [];
  let at = 0;
  const readField = (): Buffer => {
    const length = at + 4 <= body.length ? body.readUInt32BE(at) : Infinity;
    if (at + 4 + length > body.length)
      throw new SnapshotDamaged(`snapshot chunk ${sequence}: a field extends beyond the chunk`);
    at += 4 + length;
    return body.subarray(at - length, at);
  };
  while (at < body.length) pairs.push({ key: readField(), value: readField() });
  return pairs;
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
  await engine.clear(target.range);
  let batch = engine.batch();
  let sequence = 0;
  let count = 0;
  let expectedCount: number | undefined;
  for await (const bytes of chunks) {
    if (expectedCount !== undefined) throw new SnapshotDamaged('snapshot has data after its end');
    const chunk = decodeChunk(bytes, sequence++);
    if (chunk.kind === 'end') {
      expectedCount = chunk.count;
      continue;
    }
    count += chunk.pairs.length;
    for (const { key, value } of chunk.pairs) batch.put(Buffer.concat([target.prefix, key]), value);
    if (batch.bytes >= importBatchBytes) {
      await engine.write(batch, { sync: false });
      batch = engine.batch();
    }
  }
  if (expectedCount !== count) {
    throw new SnapshotDamaged(
      `snapshot was cut: ${count} pairs came, ${expectedCount ?? 'no end'} announced`,
    );
  }
  await engine.write(batch, { sync: false });
}

/**
 * Returns the SHA-256 (in hexadecimal) and the number of the pairs in a range, as they are at the time of
 * this call. Keys are hashed without their replica prefix. `betweenPages` is awaited about every 256 KiB with
 * the bytes hashed so far, so that the caller can yield or abort.
 */
export async function hashReplica(
  engine: Engine,
  range: KeyRange,
  betweenPages: (hashedBytes: number) => Promise<void> = () => Promise.resolve(),
): Promise<{ readonly hash: string; readonly pairs: number }> {
  const iterator = engine.iterate({ ...range, pageBytesMax });
  const hash = createHash('sha256');
  const lengths = Buffer.allocUnsafe(8);
  let [pairs, bytes] = [0, 0];
  try {
    for (let page = await iterator.next(); page.length > 0; page = await iterator.next()) {
      pairs += page.length;
      for (const { key, value } of page) {
        lengths.writeUInt32BE(key.length - replicaPrefixBytes, 0);
        lengths.writeUInt32BE(value.length, 4);
        hash.update(lengths).update(key.subarray(replicaPrefixBytes)).update(value);
        bytes += key.length + value.length;
      }
      await betweenPages(bytes);
    }
  } finally {
    await iterator.close();
  }
  return { hash: hash.digest('hex'), pairs };
}
