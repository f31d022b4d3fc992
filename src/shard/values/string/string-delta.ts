/**
 * Deltas between the versions of an expanded string, from which watches rebuild its values.
 *
 * A delta is the XOR of the old and the new content, so it turns either version into the other, and
 * deltas can be applied in any order. A string counts as padded with zeros. For example, a SETBIT has
 * a delta of one byte, and the delta of an APPEND is the appended text.
 *
 * The leader logs the delta behind the string's metadata. `apply` keeps both in the event, and stores
 * only the metadata. A new string has no delta, and neither has a change of only the expiry.
 *
 *   delta = previous version u64, count u32, then each: offset u32, XOR (length u32, bytes)
 */
import { asBuffer, ByteReader, ByteWriter, copyBytes, MiB } from '../../../runtime/bytes.js';
import { collectionIdBytes, metadataBytes } from '../element-codec.js';

/** A commit whose delta would be larger than this logs none. */
export const deltaBytesMax = 2 * MiB;
/** A range costs about this much memory besides its bytes, so shorter runs of zeros do not divide it. */
const rangeOverheadBytes = 64;

export interface XorRange {
  readonly offset: number;
  readonly bytes: Uint8Array;
}

export interface StringDelta {
  readonly previousVersion: number;
  readonly ranges: readonly XorRange[];
}

/** Reads the version from a string's metadata. Versions identify contents, and have no order. */
export function readStringVersion(metadata: Uint8Array): number {
  return Number(asBuffer(metadata).readBigUInt64BE(collectionIdBytes + 16));
}

/** Returns the XOR of two contents of the chunk at `offset`, without its long runs of zeros. */
export function diffChunk(offset: number, before: Uint8Array, after: Uint8Array): XorRange[] {
  const xor = Buffer.from(after);
  applyRanges(xor, [{ offset: 0, bytes: before }]);
  const ranges: XorRange[] = [];
  for (let from = 0; from < xor.length; from++) {
    if (xor[from] === 0) continue;
    let last = from;
    for (let at = from; at < xor.length && at <= last + rangeOverheadBytes; at++)
      if (xor[at] !== 0) last = at;
    ranges.push({ offset: offset + from, bytes: copyBytes(xor.subarray(from, last + 1)) });
    from = last;
  }
  return ranges;
}

export function measureRanges(ranges: readonly XorRange[]): number {
  return ranges.reduce((sum, { bytes }) => sum + rangeOverheadBytes + bytes.length, 0);
}

/** XORs the ranges into `content`, and ignores what lies beyond its end. */
export function applyRanges(content: Uint8Array, ranges: readonly XorRange[]): void {
  for (const { offset, bytes } of ranges) {
    const length = Math.min(bytes.length, content.length - offset);
    for (let n = 0; n < length; n++)
      content[offset + n] = (content[offset + n] ?? 0) ^ (bytes[n] ?? 0);
  }
}

export function encodeDelta({ previousVersion, ranges }: StringDelta): Uint8Array {
  const writer = new ByteWriter();
  writer.u64(previousVersion);
  writer.u32(ranges.length);
  for (const { offset, bytes } of ranges) {
    writer.u32(offset);
    writer.lengthPrefixed(bytes);
  }
  return writer.finish();
}

/** Decodes the delta that follows the metadata in the value of an event, if there is one. */
export function decodeDelta(value: Uint8Array): StringDelta | undefined {
  if (value.length <= metadataBytes) return undefined;
  const reader = new ByteReader(value.subarray(metadataBytes));
  return {
    previousVersion: reader.u64(),
    ranges: reader.list(() => ({ offset: reader.u32(), bytes: reader.lengthPrefixed() })),
  };
}
