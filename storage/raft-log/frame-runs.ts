/**
 * Maps the log indexes of a group to frames on disk. Each run holds the consecutive entries of one frame, and
 * extends to the start of the next run or the end of the log. Runs are stored in typed-array columns and cost
 * 20 bytes each, however many entries they have.
 */
import assert from 'node:assert/strict';
import type { LogIndex } from '../../raft/index.js';
import type { SegmentUsage } from './segment-usage.js';

/** The location of a frame in a segment file. */
export interface FrameLocation {
  /**
   * The segment id, or `deletedSegmentId` until recovery has found the relocated copy of the frame.
   */
  readonly segment: number;
  readonly offset: number;
  /** The size of header and payload in bytes. */
  readonly length: number;
}

/** A placeholder id for a deleted segment. Recovery must find its live entries in a later segment (D10). */
export const droppedSegment = 0;

/** Maps each run of consecutive log entries to the frame on disk that holds it. */
export class FrameRuns {
  private readonly usage: SegmentUsage;
  private from = new Float64Array(8);
  private segment = new Uint32Array(8);
  private offset = new Uint32Array(8);
  private bytes = new Uint32Array(8);
  /**
   * The rows from `startRow` up to but excluding `endRow` are in use, so dropping the first rows
   * moves no data.
   */
  private start = 0;
  private end = 0;

  constructor(usage: SegmentUsage) {
    this.usage = usage;
  }

  get length(): number {
    return this.end - this.start;
  }

  /** Returns the first log index of run `i`, counted from 0. */
  firstIndexAt(i: number): LogIndex {
    return this.from[this.toRow(i)] ?? 0;
  }

  locationAt(i: number): FrameLocation {
    const row = this.toRow(i);
    return {
      segment: this.segment[row] ?? 0,
      offset: this.offset[row] ?? 0,
      length: this.bytes[row] ?? 0,
    };
  }

  segmentAt(i: number): number {
    return this.segment[this.toRow(i)] ?? 0;
  }

  /** Returns the number of the run that contains `index`, or -1 if `index` is below all runs. */
  find(index: LogIndex): number {
    let low = this.start;
    let high = this.end;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.from[middle] ?? 0) <= index) low = middle + 1;
      else high = middle;
    }
    return low - this.start - 1;
  }

  /** Appends a run that starts at log index `from`. */
  push(from: LogIndex, location: FrameLocation): void {
    assert(this.length === 0 || this.firstIndexAt(this.length - 1) < from, 'runs must ascend');
    if (this.end === this.from.length) this.ensureCapacity();
    this.setRow(this.end, from, location);
    this.end++;
    this.usage.add(location.segment, location.length);
  }

  /** Drops the runs that start at or above `index`. */
  truncate(index: LogIndex): void {
    while (this.end > this.start && (this.from[this.end - 1] ?? 0) >= index) {
      this.end--;
      this.releaseRow(this.end);
    }
  }

  /** Drops the entries below `index`, which must be in the log or directly after its end. */
  dropBelow(index: LogIndex): void {
    while (this.end - this.start > 1 && (this.from[this.start + 1] ?? 0) <= index) {
      this.releaseRow(this.start);
      this.start++;
    }
    if (this.end > this.start && (this.from[this.start] ?? 0) < index)
      this.from[this.start] = index;
  }

  clear(): void {
    this.truncate(0);
  }

  /**
   * Maps the entries [from, last] to their new copy at `location`. A run that lies only partly in
   * that range keeps its other entries at the old location. `logLast` is the last index of the log.
   */
  relocate(
    range: { readonly from: LogIndex; readonly last: LogIndex; readonly logLast: LogIndex },
    location: FrameLocation,
  ): void {
    const { from, last, logLast } = range;
    const first = this.find(from);
    const final = this.find(last);
    assert(first >= 0 && final >= first && last <= logLast, `[${from}, ${last}] is not in the log`);
    const finalLast = final + 1 < this.length ? this.firstIndexAt(final + 1) - 1 : logLast;
    const rows: [LogIndex, FrameLocation][] = [[from, location]];
    if (this.firstIndexAt(first) < from)
      rows.unshift([this.firstIndexAt(first), this.locationAt(first)]);
    if (last < finalLast) rows.push([last + 1, this.locationAt(final)]);
    this.replace(first, final - first + 1, rows);
  }

  /** Replaces `count` runs, starting at run `i`, with `rows`. */
  private replace(i: number, count: number, rows: readonly [LogIndex, FrameLocation][]): void {
    for (const [, location] of rows) this.usage.add(location.segment, location.length);
    for (let row = this.toRow(i); row < this.start + i + count; row++) this.releaseRow(row);
    while (this.end + rows.length - count > this.from.length) this.ensureCapacity();
    const target = this.start + i + rows.length;
    const source = this.start + i + count;
    for (const column of [this.from, this.segment, this.offset, this.bytes]) {
      column.copyWithin(target, source, this.end);
    }
    this.end += rows.length - count;
    rows.forEach(([from, location], k) => {
      this.setRow(this.start + i + k, from, location);
    });
  }

  private toRow(i: number): number {
    if (i < 0 || i >= this.length) assert.fail(`no run ${i} of ${this.length}`);
    return this.start + i;
  }

  private setRow(row: number, from: LogIndex, location: FrameLocation): void {
    this.from[row] = from;
    this.segment[row] = location.segment;
    this.offset[row] = location.offset;
    this.bytes[row] = location.length;
  }

  private releaseRow(row: number): void {
    this.usage.release(this.segment[row] ?? 0, this.bytes[row] ?? 0);
  }

  /**
   * Makes space for more rows. If more than half of the capacity is unused at the front, the rows
   * are moved there; otherwise the capacity is doubled.
   */
  private ensureCapacity(): void {
    const capacity = this.from.length;
    const size = this.start > capacity / 2 ? capacity : capacity * 2;
    const { start, end } = this;
    this.from = copyInto(new Float64Array(size), this.from.subarray(start, end));
    this.segment = copyInto(new Uint32Array(size), this.segment.subarray(start, end));
    this.offset = copyInto(new Uint32Array(size), this.offset.subarray(start, end));
    this.bytes = copyInto(new Uint32Array(size), this.bytes.subarray(start, end));
    this.end -= start;
    this.start = 0;
  }
}

function copyInto<A extends Float64Array | Uint32Array>(target: A, rows: A): A {
  target.set(rows);
  return target;
}
