/** Byte strings for this package, which cannot import `src/runtime/bytes.ts`. */

/** The empty byte string. It is shared, so never transfer it to another thread. */
export const noBytes: Buffer = Buffer.alloc(0);

/** Returns the same bytes as a Buffer, without copying. */
export function asBuffer(bytes: Uint8Array): Buffer {
  return bytes instanceof Buffer
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Works like `Buffer.compare`, whose native call costs more than a loop over keys that differ early. */
export function compareKeys(a: Uint8Array, b: Uint8Array): number {
  const length = Math.min(a.length, b.length);
  for (let at = 0; at < length; at++) if (a[at] !== b[at]) return (a[at] ?? 0) - (b[at] ?? 0);
  return a.length - b.length;
}
