/**
 * The frame format of the Raft log. A frame holds one record, and is written, verified and discarded as a
 * unit.
 *
 * The first 12 header bytes have the same meaning in every format version. The checksum covers the rest
 * of the frame and is seeded with the segment id. So a frame is valid only at its own offset in its own file,
 * and not in blocks reused from a deleted segment or inside an entry's payload.
 *
 * `writeStart` distinguishes a torn write from corruption. Each write starts after the previous sync,
 * so a power failure can tear only the last write. A bad frame followed only by frames of the same write is
 * torn. A bad frame followed by a later write had been synced, so it is corrupt.
 */
import assert from 'node:assert/strict';
import { crc32 } from 'node:zlib';
import type { ByteSink } from './bytes.js';

/** The format version of frames and records. No other version can be read. */
export const formatVersion = 3;

/** The size of the frame header that precedes the payload. */
export const frameHeaderBytes = 28;

// The byte offsets of the fields in the frame header. Bytes 10 and 11 are zero.
const checksumOffset = 0;
const payloadLengthOffset = 4;
const versionOffset = 8;
const kindOffset = 9;
const framePositionOffset = 12;
const writeStartOffset = 16;
const writeNumberOffset = 20;

/** The maximum segment size, because frame offsets have 32 bits. */
export const segmentOffsetMax = 0xffff_ffff;

/** A valid frame. Its payload aliases the buffer it was read from. */
export interface Frame {
  readonly kind: number;
  /** The byte offset of the frame in its segment. */
  readonly offset: number;
  /** The size of header and payload in bytes. */
  readonly length: number;
  /**
   * The offset of the first frame of the same disk write, or 0 for the write that created the
   * segment.
   */
  readonly writeStart: number;
  /** The sequence number of the write, counted from 1 across all segments. */
  readonly writeNumber: number;
  readonly payload: Buffer;
}

/** The header values that all frames of one write share. */
export interface SharedFrameHeaderFields {
  /** The checksum seed, which is derived from the segment id. */
  readonly seed: number;
  /** The segment offset at which the write starts. */
  readonly writeStart: number;
  /** The sequence number of the write, counted from 1 across all segments. */
  readonly writeNumber: number;
}

/** Reserves space for a frame header, and returns the position of the frame in the buffer. */
export function beginFrame(sink: ByteSink): number {
  const start = sink.length;
  sink.skip(frameHeaderBytes);
  return start;
}

/**
 * Fills in the header of the frame that starts at `start` in the buffer and will be written at `offset` in
 * the segment. Returns the length of the frame in bytes.
 */
export function endFrame(
  sink: ByteSink,
  frame: { readonly start: number; readonly offset: number; readonly kind: number },
  write: SharedFrameHeaderFields,
): number {
  const { start, offset } = frame;
  const length = sink.length - start;
  assert(offset >= write.writeStart, `frame at ${offset} before its write ${write.writeStart}`);
  assert(offset + length <= segmentOffsetMax, 'a segment outgrew 32-bit offsets');
  sink.setU32(start + payloadLengthOffset, length - frameHeaderBytes);
  sink.setU8(start + versionOffset, formatVersion);
  sink.setU8(start + kindOffset, frame.kind);
  sink.setU8(start + 10, 0);
  sink.setU8(start + 11, 0);
  sink.setU32(start + framePositionOffset, offset);
  sink.setU32(start + writeStartOffset, write.writeStart);
  sink.setU64(start + writeNumberOffset, write.writeNumber);
  const checksum = crc32(sink.written().subarray(start + payloadLengthOffset), write.seed);
  sink.setU32(start + checksumOffset, checksum);
  return length;
}

/**
 * Verifies and decodes the frame at segment offset `offset`; `bytes` starts at segment offset `base`. Returns
 * the reason as a string if the frame is invalid. Throws for a valid frame of another format version, which
 * must not be truncated as a torn write.
 */
export function readFrame(
  bytes: Buffer,
  position: { readonly offset: number; readonly base: number; readonly seed: number },
): Frame | string {
  const at = position.offset - position.base;
  const left = bytes.length - at;
  if (left < frameHeaderBytes) return `${left} bytes are too few for a frame`;
  if (bytes.readUInt32LE(at + framePositionOffset) !== position.offset)
    return 'the frame header has the wrong offset';
  const length = frameHeaderBytes + bytes.readUInt32LE(at + payloadLengthOffset);
  if (length > left) return `a frame of ${length} bytes, but ${left} are left`;
  const checksum = crc32(bytes.subarray(at + payloadLengthOffset, at + length), position.seed);
  if (checksum !== bytes.readUInt32LE(at + checksumOffset)) return 'checksum mismatch';
  const version = bytes.readUInt8(at + versionOffset);
  if (version !== formatVersion) {
    throw new RangeError(`format version ${version}; this binary reads ${formatVersion}`);
  }
  return {
    kind: bytes.readUInt8(at + kindOffset),
    offset: position.offset,
    length,
    writeStart: bytes.readUInt32LE(at + writeStartOffset),
    writeNumber: readUint64(bytes, at + writeNumberOffset),
    payload: bytes.subarray(at + frameHeaderBytes, at + length),
  };
}

/**
 * Searches after the invalid frame at `offset` for a valid frame of a later disk write, and returns
 * that frame's offset. Every byte position is tried, because the length of the invalid frame is
 * unknown.
 */
export function findLaterWrite(
  bytes: Buffer,
  position: { readonly offset: number; readonly seed: number },
): number | undefined {
  const last = bytes.length - frameHeaderBytes;
  for (let offset = position.offset + 1; offset <= last; offset++) {
    // A frame stores its own offset, which cheaply rules out almost all positions.
    if (bytes.readUInt32LE(offset + framePositionOffset) !== offset) continue;
    const frame = readFrame(bytes, { offset, base: 0, seed: position.seed });
    if (typeof frame !== 'string' && frame.writeStart > position.offset) return offset;
  }
  return undefined;
}

function readUint64(bytes: Buffer, at: number): number {
  return bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * 0x1_0000_0000;
}
