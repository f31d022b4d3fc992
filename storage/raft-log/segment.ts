/**
 * A segment is one file of the Raft log: a header followed by frames. The first frame is a checkpoint of all
 * groups, so older segments can be deleted once their entries are no longer needed.
 */
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { ByteSink } from './bytes.js';
import type { Disk, DiskFile } from './disk.js';
import { beginFrame, endFrame, formatVersion } from './frame.js';
import { RecordKind, encodeRecord } from './record.js';
import type { CheckpointRecord } from './record.js';

/** The size of a segment header: magic, version, three zero bytes, id and checksum. */
export const segmentHeaderBytes = 20;

const magic = Buffer.from('quoralog', 'latin1');
const versionOffset = 8;
const segmentIdOffset = 12;
const checksumOffset = 16;
const segmentNamePattern = /^(\d{10})\.segment$/;

/** A segment of an open log. */
export interface Segment {
  /** The segment number, consecutive from 1. It is never reused once a write in it was acknowledged. */
  readonly id: number;
  readonly path: string;
  readonly file: DiskFile;
  /** The number of durable bytes in the file. */
  size: number;
  /** The number of reads in flight, which keep the file open. */
  readers: number;
  /** True if the file should be closed as soon as no read uses it. */
  closing: boolean;
}

/** Returns the file name of a segment, for example `0000000007.segment`. */
export function segmentName(id: number): string {
  return `${String(id).padStart(10, '0')}.segment`;
}

/** Returns the segment id in a file name, or undefined for other files. */
export function parseSegmentId(name: string): number | undefined {
  const digits = segmentNamePattern.exec(name)?.[1];
  return digits === undefined ? undefined : Number(digits);
}

/** Returns the seed for the frame checksums of a segment. It depends only on the segment id. */
export function segmentSeed(id: number): number {
  return crc32(encodeHeaderWithoutChecksum(id));
}

export function encodeSegmentHeader(id: number): Buffer {
  const header = Buffer.alloc(segmentHeaderBytes);
  header.set(encodeHeaderWithoutChecksum(id));
  header.writeUInt32LE(crc32(encodeHeaderWithoutChecksum(id)), checksumOffset);
  return header;
}

/**
 * Returns why the segment header is invalid, or undefined if it is valid. Throws for a valid header of
 * another version or another segment, because a renamed or copied file is not a torn write.
 */
export function findHeaderProblem(bytes: Buffer, id: number): string | undefined {
  if (bytes.length < segmentHeaderBytes)
    return `${bytes.length} bytes are too few for a segment header`;
  if (!bytes.subarray(0, magic.length).equals(magic)) return 'not a Raft log segment';
  const checksum = crc32(bytes.subarray(0, checksumOffset));
  if (checksum !== bytes.readUInt32LE(checksumOffset)) return 'checksum mismatch in the header';
  const version = bytes.readUInt8(versionOffset);
  if (version !== formatVersion) {
    throw new RangeError(`format version ${version}; this binary reads ${formatVersion}`);
  }
  const found = bytes.readUInt32LE(segmentIdOffset);
  if (found !== id) throw new RangeError(`the header says segment ${found}, the name ${id}`);
  return undefined;
}

/**
 * Creates a segment with its header and checkpoint. The file and its directory entry are durable on return,
 * before any write in it can be acknowledged.
 */
export async function createSegment(
  target: { readonly disk: Disk; readonly directory: string },
  content: {
    readonly id: number;
    readonly writeNumber: number;
    readonly checkpoint: CheckpointRecord;
  },
): Promise<Segment> {
  const { id, writeNumber, checkpoint } = content;
  const sink = new ByteSink(4096);
  sink.writeBytes(encodeSegmentHeader(id));
  const start = beginFrame(sink);
  encodeRecord(checkpoint, sink);
  const write = { seed: segmentSeed(id), writeStart: 0, writeNumber };
  endFrame(sink, { start, offset: start, kind: RecordKind.checkpoint }, write);
  const path = join(target.directory, segmentName(id));
  const file = await target.disk.create(path);
  await file.writeDurably(sink.written(), 0);
  // Sync the directory. Otherwise a power failure could lose the whole file, and every entry
  // acknowledged in it.
  await target.disk.syncDirectory(target.directory);
  return { id, path, file, size: sink.length, readers: 0, closing: false };
}

function encodeHeaderWithoutChecksum(id: number): Buffer {
  const body = Buffer.alloc(checksumOffset);
  body.set(magic);
  body.writeUInt8(formatVersion, versionOffset);
  body.writeUInt32LE(id, segmentIdOffset);
  return body;
}
