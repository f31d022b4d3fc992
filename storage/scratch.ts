/**
 * A bump allocator for the short-lived keys and records that pass to and from the engine. Node's own buffer
 * pool would need a new block for every dozen puts, and each block costs an allocation and garbage
 * collection.
 */
const blockBytes = 128 * 1024;
const pooledBytesMax = 8 * 1024;

let currentBlock = new ArrayBuffer(blockBytes);
let usedBlockBytes = 0;

/**
 * Allocates uninitialised bytes from a shared block. The bytes are never reused, but they keep the
 * whole block alive, so the caller must copy data that it keeps for long.
 */
export function allocateScratch(length: number): Buffer {
  if (length > pooledBytesMax) return Buffer.allocUnsafe(length);
  if (usedBlockBytes + length > blockBytes) {
    currentBlock = Buffer.allocUnsafeSlow(blockBytes).buffer;
    usedBlockBytes = 0;
  }
  usedBlockBytes += length;
  return Buffer.from(currentBlock, usedBlockBytes - length, length);
}
