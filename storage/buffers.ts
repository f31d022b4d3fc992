/** Byte strings for this package, which cannot import `src/runtime/bytes.ts`. */

/** The empty byte string. It is shared, so never transfer it to another thread. */
export const noBytes: Buffer = Buffer.alloc(0);

/** Returns the same bytes as a Buffer, without copying. */
export function asBuffer(bytes: Uint8Array): Buffer {
  return bytes instanceof Buffer
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}
