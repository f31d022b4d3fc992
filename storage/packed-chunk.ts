/**
 * Packed chunks hold many pairs in one buffer, which the event loop can hand on without looking
 * inside. Each pair is stored as key length u32, key, value length u32, value. Keys lack their
 * replica prefix, so that another replica can write the chunk.
 */
import { asBuffer } from './buffers.js';
import type { Pair } from './engine.js';
import { replicaPrefixBytes } from './keys.js';
import { allocateScratch } from './scratch.js';

/** The size at which a chunk is complete. Its last pair may extend beyond that. */
export const packedChunkBytes = 1024 * 1024;
const lengthBytes = 4;

export class ChunkPacker {
  /** The size of the packed pairs. */
  bytes = 0;
  private readonly added: Pair[] = [];

  get pairs(): number {
    return this.added.length;
  }

  get lastKey(): Uint8Array | undefined {
    return this.added.at(-1)?.key;
  }

  add(pair: Pair): void {
    this.added.push(pair);
    this.bytes += 2 * lengthBytes + pair.key.length - replicaPrefixBytes + pair.value.length;
  }

  /** Returns the chunk in a buffer of its own, with uninitialised room for a header and a trailer. */
  finish(headerBytes = 0, trailerBytes = 0): Buffer {
    const chunk = Buffer.allocUnsafeSlow(headerBytes + this.bytes + trailerBytes);
    let at = headerBytes;
    for (const { key, value } of this.added) {
      at = chunk.writeUInt32BE(key.length - replicaPrefixBytes, at);
      chunk.set(key.subarray(replicaPrefixBytes), at);
      at = chunk.writeUInt32BE(value.length, at + key.length - replicaPrefixBytes);
      chunk.set(value, at);
      at += value.length;
    }
    return chunk;
  }
}

/**
 * Returns the pairs of a chunk with `prefix` before each key, or undefined if the chunk is
 * malformed. The values alias the chunk.
 */
export function unpackChunk(bytes: Uint8Array, prefix: Uint8Array): Pair[] | undefined {
  const chunk = asBuffer(bytes);
  const findFieldEnd = (at: number): number =>
    at + lengthBytes <= chunk.length ? at + lengthBytes + chunk.readUInt32BE(at) : Infinity;
  const pairs: Pair[] = [];
  for (let at = 0; at < chunk.length;) {
    const keyEnd = findFieldEnd(at);
    const valueEnd = findFieldEnd(keyEnd);
    if (valueEnd > chunk.length) return undefined;
    const key = allocateScratch(prefix.length + keyEnd - at - lengthBytes);
    key.set(prefix);
    chunk.copy(key, prefix.length, at + lengthBytes, keyEnd);
    pairs.push({ key, value: chunk.subarray(keyEnd + lengthBytes, valueEnd) });
    at = valueEnd;
  }
  return pairs;
}
