/**
 * Memory for the keys and records that pass to and from the engine. Node's own pool needs a new block for every dozen puts, and
 * each block costs an allocation and work for the garbage collector.
 */
const blockBytes = 128 * 1024;
const pieceBytesMax = 8 * 1024;

let block = new ArrayBuffer(blockBytes);
let used = 0;

/** Returns bytes with any content. They are never handed out again, but keep their whole block alive: copy what is kept for long. */
export function scratchBytes(length: number): Buffer {
  if (length > pieceBytesMax) return Buffer.allocUnsafe(length);
  if (used + length > blockBytes) {
    block = Buffer.allocUnsafeSlow(blockBytes).buffer;
    used = 0;
  }
  used += length;
  return Buffer.from(block, used - length, length);
}
