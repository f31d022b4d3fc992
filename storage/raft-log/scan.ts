/**
 * Parses the bytes of one segment into frames, and reports the first invalid one and whether a later write
 * follows it.
 */
import { findLaterWrite, readFrame } from './frame.js';
import type { Frame } from './frame.js';
import { findHeaderProblem, segmentHeaderBytes, segmentSeed } from './segment.js';

export interface SegmentScan {
  /** The frames up to the first bad one. */
  readonly frames: readonly Frame[];
  /** The end of the last valid frame, or 0 if the segment's header or checkpoint is invalid. */
  readonly validEnd: number;
  /** The problem found at `validEnd`, or undefined if the whole segment is valid. */
  readonly problem: ScanProblem | undefined;
}

export interface ScanProblem {
  readonly offset: number;
  readonly reason: string;
  /** The offset of a valid frame of a later write. If set, this is corruption and not a torn write. */
  readonly laterFrame: number | undefined;
}

/** Scans a segment. Throws RangeError for an unknown format version or the header of another segment. */
export function scanSegment(bytes: Buffer, id: number): SegmentScan {
  const seed = segmentSeed(id);
  const frames: Frame[] = [];
  let problem = findHeaderProblem(bytes, id);
  let end = problem === undefined ? segmentHeaderBytes : 0;
  while (problem === undefined && (end < bytes.length || frames.length === 0)) {
    const frame = readFrame(bytes, { offset: end, base: 0, seed });
    if (typeof frame === 'string') {
      problem = frame;
    } else {
      frames.push(frame);
      end += frame.length;
    }
  }
  // Header and checkpoint are written together. If either is invalid, the segment was never used.
  const validEnd = frames.length === 0 ? 0 : end;
  if (problem === undefined) return { frames, validEnd, problem: undefined };
  const laterFrame = findLaterWrite(bytes, { offset: end, seed });
  return { frames, validEnd, problem: { offset: end, reason: problem, laterFrame } };
}
