/**
 * Lets a task hand a large result to the main thread without copying it. Structured cloning would
 * copy the bytes twice, once on each thread.
 */
import { isMainThread } from 'node:worker_threads';

/** A smaller buffer may belong to a pool, which other buffers share. */
const transferredBytesMin = 256 * 1024;

const pendingTransfers: ArrayBuffer[] = [];

/**
 * Marks the memory of `bytes` for transfer with the current task's result, and returns `bytes`. The
 * task must have allocated that memory, and must keep no reference to it.
 */
export function transferWithResult<Bytes extends Uint8Array>(bytes: Bytes): Bytes {
  const { buffer } = bytes;
  if (!isMainThread && buffer instanceof ArrayBuffer && buffer.byteLength >= transferredBytesMin)
    pendingTransfers.push(buffer);
  return bytes;
}

/** Returns and clears the transfer list for the next reply of this worker thread. */
export function takeTransfers(): ArrayBuffer[] {
  return pendingTransfers.splice(0);
}
