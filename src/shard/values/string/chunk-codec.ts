/**
 * An *expanded* string is stored in chunks. Its value record has the
 * metadata of an expanded collection (collections.ts), with the number of stored chunks, the
 * string's length and its version (string-delta.ts).
 *
 * Each chunk is an element record, so migrations, pins, backups and the garbage
 * collector treat the string like any large collection.
 *
 *   element key = collection id, chunk number u32
 *   content     = the first bytes of the chunk
 *
 * Every byte that no record holds is zero. For example, `SETBIT k 100000000 1` stores one chunk.
 */
import { asBuffer, KiB } from '../../../runtime/bytes.js';
import { collectionIdBytes, decodeElementContent } from '../element-codec.js';

export const chunkBytes = 8 * KiB;
/** Readers fetch this many chunks at a time, and may yield to the event loop in between. */
export const chunksPerRead = 64;
const chunkIdBytes = 4;

export function encodeChunkId(chunk: number): Buffer {
  const id = Buffer.allocUnsafe(chunkIdBytes);
  id.writeUInt32BE(chunk);
  return id;
}

/** Returns the chunk number at the end of an element's id or key. */
export function decodeChunkId(key: Uint8Array): number {
  return asBuffer(key).readUInt32BE(key.length - chunkIdBytes);
}

/** Reads the length of an expanded string from its metadata. */
export function readStringLength(metadata: Uint8Array): number {
  return Number(asBuffer(metadata).readBigUInt64BE(collectionIdBytes + 8));
}

/** Reads the element records with these keys. All calls must see the same version of the string. */
export type ChunkReader = (
  keys: readonly Uint8Array[],
) => Promise<readonly (Uint8Array | undefined)[]>;

/** Returns the whole content of the expanded string that has this metadata. */
export async function joinChunks(metadata: Uint8Array, readChunks: ChunkReader): Promise<Buffer> {
  const joined = Buffer.alloc(readStringLength(metadata));
  const collectionId = metadata.subarray(0, collectionIdBytes);
  const count = Math.ceil(joined.length / chunkBytes);
  for (let first = 0; first < count; first += chunksPerRead) {
    const keys = Array.from({ length: Math.min(chunksPerRead, count - first) }, (_, n) =>
      Buffer.concat([collectionId, encodeChunkId(first + n)]),
    );
    for (const [n, record] of (await readChunks(keys)).entries())
      if (record !== undefined) joined.set(decodeElementContent(record), (first + n) * chunkBytes);
  }
  return joined;
}
