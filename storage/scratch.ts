/**
 * A bump allocator for the short-lived keys and records that pass to and from the engine. Node's own buffer
 * pool would need a new block for every dozen puts, and each block costs an allocation and garbage
 * collection.
 */
const blockBytes = 128 * 1024;
const pooledBytesMax = 8 * 1024;

let block = new ArrayBuffer(blockBytes);
let used = 0;

/**
 * Allocates uninitialised bytes from a shared block. The bytes are never reused, but they keep the
 * whole block alive, so the caller must copy data that it keeps for long.
 */
export function allocateScratch(length: number): Buffer {
  if (length > pooledBytesMax) return Buffer.allocUnsafe(length);
  if (used + length > blockBytes) {
    block = Buffer.allocUnsafeSlow(blockBytes).buffer;
    used = 0;
  }
  used += length;
  return Buffer.from(block, used - length, length);
}
