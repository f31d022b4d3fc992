/**
 * The undo log of an expanded string, from which a watch rebuilds the string's recent versions. It
 * follows the fixed fields of the metadata, of which the last is the *version*: the number of writes
 * under the string's collection id.
 *
 *   undo log = one entry for each of the latest writes, newest first. The last may be cut off
 *   entry    = previous length u32, offset u32, overwritten bytes (length u32, bytes)
 */
import { asBuffer, KiB } from '../../../bytes.js';
import { collectionIdBytes } from '../element-codec.js';

/** The log holds about 300 SETBITs or APPENDs. */
export const undoLogBytesMax = 4 * KiB;
const entryHeaderBytes = 12;
const versionOffset = collectionIdBytes + 16;
const logOffset = versionOffset + 8;

export interface UndoEntry {
  readonly previousLength: number;
  readonly offset: number;
  /** The bytes that the write replaced. Those beyond `undoLogBytesMax` may be missing, because the log cannot hold them. */
  readonly overwritten: Buffer;
}

export function prependUndoEntry(
  log: Buffer,
  { previousLength, offset, overwritten }: UndoEntry,
): Buffer {
  const header = Buffer.allocUnsafe(entryHeaderBytes);
  header.writeUInt32BE(previousLength, 0);
  header.writeUInt32BE(offset, 4);
  header.writeUInt32BE(overwritten.length, 8);
  const length = Math.min(undoLogBytesMax, header.length + overwritten.length + log.length);
  return Buffer.concat([header, overwritten, log], length);
}

/** Returns the fixed fields of the metadata, which identify one version of a string. */
export function extractVersionId(metadata: Uint8Array): Uint8Array {
  return metadata.subarray(0, logOffset);
}

/** Packs an expanded string's metadata and content into one value, which `rebuildVersion` reads. */
export function packWithMetadata(metadata: Uint8Array, value: Uint8Array): Buffer {
  const length = Buffer.allocUnsafe(4);
  length.writeUInt32BE(metadata.length);
  return Buffer.concat([length, metadata, value]);
}

/** Returns a version of a packed string, or undefined if its undo log does not lead back to it. */
export function rebuildVersion(packed: Uint8Array, versionId: Uint8Array): Buffer | undefined {
  if (packed.length === 0) return undefined;
  const [bytes, wanted] = [asBuffer(packed), asBuffer(versionId)];
  const valueOffset = 4 + bytes.readUInt32BE();
  const [metadata, current] = [bytes.subarray(4, valueOffset), bytes.subarray(valueOffset)];
  if (!metadata.subarray(0, collectionIdBytes).equals(wanted.subarray(0, collectionIdBytes)))
    return undefined;
  const count = Number(
    metadata.readBigUInt64BE(versionOffset) - wanted.readBigUInt64BE(versionOffset),
  );
  if (count === 0) return current;
  const entries = decodeUndoLog(metadata.subarray(logOffset));
  const oldest = entries[count - 1];
  if (oldest === undefined) return undefined;
  const value = Buffer.from(current);
  for (const { offset, overwritten } of entries.slice(0, count)) overwritten.copy(value, offset);
  return value.subarray(0, oldest.previousLength);
}

function decodeUndoLog(log: Buffer): readonly UndoEntry[] {
  const entries: UndoEntry[] = [];
  for (let at = 0; at + entryHeaderBytes <= log.length;) {
    const end = at + entryHeaderBytes + log.readUInt32BE(at + 8);
    if (end > log.length) break;
    const overwritten = log.subarray(at + entryHeaderBytes, end);
    entries.push({
      previousLength: log.readUInt32BE(at),
      offset: log.readUInt32BE(at + 4),
      overwritten,
    });
    at = end;
  }
  return entries;
}
