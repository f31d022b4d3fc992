/**
 * Encodes and decodes gzip streams that hold one stored (uncompressed) deflate block, without zlib
 * (RFC 1952, and RFC 1951, section 3.2.4). Setting up a zlib stream costs far more than copying a few
 * KiB, and a merge of restore points writes and reads such a block for each of 16,384 slots.
 *
 *   stream = gzip header, the type of a final stored block, length u16, its complement u16,
 *            content, CRC-32 u32, length u32 (all little-endian)
 */
import { crc32 } from 'node:zlib';

const prefix = Buffer.of(0x1f, 0x8b, 0x08, 0, 0, 0, 0, 0, 0, 0xff, 0x01);
const contentOffset = prefix.length + 4;
const trailerBytes = 8;
const lengthMask = 0xffff;

/** Throws RangeError if the content has 64 KiB or more. */
export function encodeStoredGzip(content: Uint8Array): Buffer {
  const { length } = content;
  const stream = Buffer.allocUnsafe(contentOffset + length + trailerBytes);
  stream.set(prefix);
  stream.writeUInt16LE(length, prefix.length);
  stream.writeUInt16LE(length ^ lengthMask, prefix.length + 2);
  stream.set(content, contentOffset);
  stream.writeUInt32LE(crc32(content), contentOffset + length);
  stream.writeUInt32LE(length, contentOffset + length + 4);
  return stream;
}

/**
 * Returns the content, which aliases `stream`. Returns undefined unless the stream is an intact result
 * of `encodeStoredGzip`, so that zlib decodes or rejects every other one.
 */
export function decodeStoredGzip(stream: Buffer): Buffer | undefined {
  const length = stream.length - contentOffset - trailerBytes;
  if (length < 0 || prefix.compare(stream, 0, prefix.length) !== 0) return undefined;
  const content = stream.subarray(contentOffset, contentOffset + length);
  const isIntact =
    stream.readUInt16LE(prefix.length) === length &&
    stream.readUInt16LE(prefix.length + 2) === (length ^ lengthMask) &&
    stream.readUInt32LE(contentOffset + length) === crc32(content) &&
    stream.readUInt32LE(contentOffset + length + 4) === length;
  return isIntact ? content : undefined;
}
