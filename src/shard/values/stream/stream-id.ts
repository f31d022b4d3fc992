/**
 * The ids of stream entries. An id such as `1700000000000-3` is a 64-bit time in milliseconds and a
 * 64-bit sequence number. It is held as one 128-bit integer, so `id + 1n` is the next possible id.
 */
export type StreamId = bigint;

export const streamIdBytes = 16;
export const idPartMax = 2n ** 64n - 1n;
export const streamIdMax: StreamId = 2n ** 128n - 1n;

export const joinId = (ms: bigint, sequence: bigint): StreamId => (ms << 64n) | sequence;
export const formatId = (id: StreamId): string => `${id >> 64n}-${id & idPartMax}`;

/** Encodes an id so that byte order equals numeric order. */
export function encodeId(id: StreamId): Buffer {
  const bytes = Buffer.allocUnsafe(streamIdBytes);
  bytes.writeBigUInt64BE(id >> 64n);
  bytes.writeBigUInt64BE(id & idPartMax, 8);
  return bytes;
}

/** Decodes the id in the last 16 bytes. Throws RangeError if there are fewer. */
export function decodeId(bytes: Buffer): StreamId {
  const at = bytes.length - streamIdBytes;
  return joinId(bytes.readBigUInt64BE(at), bytes.readBigUInt64BE(at + 8));
}
