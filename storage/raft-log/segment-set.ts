/**
 * The segment files of an open log, oldest first. Writes go to the last, active segment. The others are
 * sealed: they are immutable, and are deleted in order of age.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import type { Disk } from './disk.js';
import { RaftLogDamaged } from './failure.js';
import { frameHeaderBytes, readFrame } from './frame.js';
import type { Frame } from './frame.js';
import type { FrameLocation } from './frame-runs.js';
import { segmentName, segmentSeed } from './segment.js';
import type { Segment } from './segment.js';
import type { SegmentUsage } from './segment-usage.js';

/** Nearby frames are read together up to this size, which is cheaper than another thread-pool call. */
const readSpanBytesMax = 262_144;

export class SegmentSet {
  readonly disk: Disk;
  readonly directory: string;
  private readonly segments: Segment[];

  constructor(disk: Disk, directory: string, segments: readonly Segment[]) {
    assert(segments.length > 0, 'a log has at least one segment');
    this.disk = disk;
    this.directory = directory;
    this.segments = [...segments];
  }

  get active(): Segment {
    const active = this.segments.at(-1);
    assert(active !== undefined, 'a log has an active segment');
    return active;
  }

  /** Returns the path of a segment, even if it has been deleted. */
  getPath(id: number): string {
    return join(this.directory, segmentName(id));
  }

  /** The oldest sealed segment, or undefined if only the active one exists. */
  get oldestSealed(): Segment | undefined {
    return this.segments.length > 1 ? this.segments[0] : undefined;
  }

  get length(): number {
    return this.segments.length;
  }

  /** The total size of all segments on disk. */
  get bytes(): number {
    return this.segments.reduce((sum, segment) => sum + segment.size, 0);
  }

  /** Makes `segment` the active one, which seals the previous segment. */
  add(segment: Segment): void {
    assert(segment.id === this.active.id + 1, `segment ${segment.id} after ${this.active.id}`);
    this.segments.push(segment);
  }

  /**
   * Deletes the sealed segments without live entries, oldest first. Each deletion is synced before the next,
   * so that a power failure cannot leave a gap in the sequence.
   */
  async deleteUnusedSegments(usage: SegmentUsage): Promise<void> {
    for (;;) {
      const oldest = this.oldestSealed;
      if (oldest === undefined || usage.liveBytes(oldest.id) > 0) return;
      this.segments.shift();
      await this.disk.remove(oldest.path);
      await this.disk.syncDirectory(this.directory);
      oldest.closing = true;
      await closeIfIdle(oldest);
    }
  }

  /**
   * Reads and verifies the frames at `locations`. Throws RaftLogDamaged on a checksum mismatch. The frames
   * must be live at the time of the call, but their segments may be deleted during the read.
   */
  async readFrames(locations: readonly FrameLocation[]): Promise<readonly Frame[]> {
    const spans = mergeIntoSpans(locations).map((span) => ({
      span,
      segment: this.findSegment(span),
    }));
    for (const { segment } of spans) segment.readers++;
    try {
      const frames: Frame[] = [];
      for (const { span, segment } of spans)
        frames.push(...(await readFramesInSpan(segment, span)));
      return frames;
    } finally {
      for (const { segment } of spans) {
        segment.readers--;
        await closeIfIdle(segment);
      }
    }
  }

  /** Closes the files; those being read are closed by their last reader. */
  async close(): Promise<void> {
    for (const segment of this.segments) {
      segment.closing = true;
      await closeIfIdle(segment);
    }
  }

  private findSegment(span: ReadSpan): Segment {
    const segment = this.segments[span.segment - (this.segments[0]?.id ?? 0)];
    assert(segment?.id === span.segment, `no segment ${span.segment}`);
    return segment;
  }
}

/** A byte range of a segment that covers several frames and is read in one call. */
interface ReadSpan {
  readonly segment: number;
  readonly start: number;
  end: number;
  /** The size of the requested frames. The rest of the span belongs to other groups. */
  wantedBytes: number;
  readonly locations: FrameLocation[];
}

async function closeIfIdle(segment: Segment): Promise<void> {
  if (segment.closing && segment.readers === 0) await segment.file.close();
}

function mergeIntoSpans(locations: readonly FrameLocation[]): readonly ReadSpan[] {
  const spans: ReadSpan[] = [];
  for (const location of locations) {
    const { segment, offset, length } = location;
    const last = spans.at(-1);
    const end = offset + length;
    const joins = last?.segment === segment && offset >= last.end;
    if (joins && end - last.start <= readSpanBytesMax) {
      last.end = end;
      last.wantedBytes += length;
      last.locations.push(location);
    } else {
      spans.push({ segment, start: offset, end, wantedBytes: length, locations: [location] });
    }
  }
  return spans;
}

async function readFramesInSpan(segment: Segment, span: ReadSpan): Promise<readonly Frame[]> {
  const bytes = await segment.file.read(span.start, span.end - span.start);
  const seed = segmentSeed(segment.id);
  // If the span is mostly frames of other groups, copy the payloads so that they do not retain its buffer.
  const sparse = 2 * span.wantedBytes < bytes.length;
  return span.locations.map(({ offset, length }) => {
    const frame = readFrame(bytes, { offset, base: span.start, seed });
    if (typeof frame === 'string' || frame.length !== length || length < frameHeaderBytes) {
      const reason = typeof frame === 'string' ? frame : `a frame of ${frame.length} bytes`;
      throw new RaftLogDamaged({ file: segment.path, offset, reason });
    }
    return sparse ? { ...frame, payload: Buffer.from(frame.payload) } : frame;
  });
}
