/**
 * Crash recovery of the Raft log: replays the segment files and verifies that nothing is missing.
 *
 * A power failure may lose or tear any part of the last write, lose a segment whose creation was not synced,
 * or keep a segment that was being deleted. Anything else is corruption, for which recovery throws. It
 * modifies no file until all checks have passed.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { ByteSink } from './bytes.js';
import type { Disk } from './disk.js';
import { RaftLogDamaged, throwReadError } from './failure.js';
import type { Frame } from './frame.js';
import { deletedSegmentId } from './frame-runs.js';
import { LogState } from './log-state.js';
import { decodeRecord, encodeRecord } from './record.js';
import type { LogRecord } from './record.js';
import { scanSegment } from './scan.js';
import type { SegmentScan } from './scan.js';
import { createSegment, parseSegmentId, segmentName } from './segment.js';
import type { Segment } from './segment.js';
import { SegmentSet } from './segment-set.js';
import type { RaftLogOptions } from './types.js';

export interface RecoveredLog {
  readonly segments: SegmentSet;
  readonly state: LogState;
  /** The sequence number of the last write on disk. */
  readonly writeNumber: number;
}

/** Recovers the log in `directory`, or creates one unless `mustExist` is set. The result is durable. */
export async function recoverLog(
  disk: Disk,
  { directory, mustExist = false }: Pick<RaftLogOptions, 'directory' | 'mustExist'>,
): Promise<RecoveredLog> {
  await disk.makeDirectory(directory);
  const recovery = new Recovery(disk, directory);
  try {
    return await recovery.run(mustExist);
  } catch (error) {
    await recovery.closeFiles();
    throw error;
  }
}

/** The last write on disk, which is the only one that may not have been synced. */
interface LastWrite {
  readonly start: number;
  readonly bytes: Buffer;
}

/** Replays and verifies the segment files when the log is opened. */
class Recovery {
  private readonly disk: Disk;
  private readonly directory: string;
  private readonly state = new LogState();
  private readonly openSegments: Segment[] = [];
  private writeNumber = 0;
  private writeStartOffset = 0;
  private lastWrite: LastWrite = { start: 0, bytes: Buffer.alloc(0) };
  /** The last segment, if its creation was interrupted. Nothing in it was ever acknowledged. */
  private unfinishedSegment: Segment | undefined;

  constructor(disk: Disk, directory: string) {
    this.disk = disk;
    this.directory = directory;
  }

  async run(mustExist: boolean): Promise<RecoveredLog> {
    const ids = await this.listSegmentIds();
    for (const id of ids) await this.replaySegment(id, id === ids.at(-1));
    if (mustExist && this.openSegments.length === 0)
      throw this.createDamageError(
        1,
        0,
        'the log is missing, though this node has run: is its disk mounted?',
      );
    this.checkAllEntriesFound();
    await this.repairEndOfLog();
    if (this.openSegments.length === 0) this.openSegments.push(await this.createFirstSegment());
    const segments = new SegmentSet(this.disk, this.directory, this.openSegments);
    return { segments, state: this.state, writeNumber: this.writeNumber };
  }

  async closeFiles(): Promise<void> {
    for (const segment of this.openSegments) await segment.file.close();
    await this.unfinishedSegment?.file.close();
  }

  private async listSegmentIds(): Promise<readonly number[]> {
    const names = await this.disk.list(this.directory);
    const ids = names.flatMap((name) => parseSegmentId(name) ?? []).sort((a, b) => a - b);
    ids.forEach((id, i) => {
      const expected = (ids[0] ?? 0) + i;
      if (id !== expected) throw this.createDamageError(expected, 0, 'this segment is missing');
    });
    return ids;
  }

  private async replaySegment(id: number, isLast: boolean): Promise<void> {
    const path = join(this.directory, segmentName(id));
    const file = await this.disk.open(path);
    const segment: Segment = { id, path, file, size: 0, readers: 0, closing: false };
    this.openSegments.push(segment);
    const bytes = await file
      .read(0, await file.size())
      .catch((error: unknown) => throwReadError(error, path, 0));
    const scan = this.scan(bytes, id);
    this.throwIfCorrupt(scan, id, isLast);
    if (scan.validEnd === 0) {
      if (id > 1 && this.openSegments.length === 1)
        throw this.createDamageError(id - 1, 0, 'it is missing');
      this.unfinishedSegment = this.openSegments.pop();
      return;
    }
    for (const frame of scan.frames) this.replayFrame(frame, id);
    segment.size = scan.validEnd;
    this.lastWrite = {
      start: this.writeStartOffset,
      bytes: bytes.subarray(this.writeStartOffset, scan.validEnd),
    };
  }

  private scan(bytes: Buffer, id: number): SegmentScan {
    try {
      return scanSegment(bytes, id);
    } catch (error) {
      throw this.createDamageError(id, 0, error);
    }
  }

  /** Throws if the scan found corruption. Only a torn last write in the last segment is tolerated. */
  private throwIfCorrupt(scan: SegmentScan, id: number, isLast: boolean): void {
    if (scan.problem === undefined) return;
    const { offset, reason, laterFrame } = scan.problem;
    if (laterFrame !== undefined) {
      const later = `a valid frame of a later write is at ${laterFrame}`;
      throw this.createDamageError(id, offset, `${reason}, and ${later}`);
    }
    if (!isLast) throw this.createDamageError(id, offset, `${reason}, in a sealed segment`);
  }

  private replayFrame(frame: Frame, id: number): void {
    const { offset, length } = frame;
    try {
      this.checkWriteSequence(frame);
      const record = decodeRecord(frame.kind, frame.payload);
      if (frame.writeStart === 0) this.replayCheckpoint(record, frame.payload);
      else this.state.apply(record, { segment: id, offset, length });
    } catch (error) {
      throw this.createDamageError(id, offset, error);
    }
  }

  /** Checks that the frame continues the current write or starts the next one in sequence. */
  private checkWriteSequence({ offset, writeStart, writeNumber }: Frame): void {
    const isNext = writeNumber === this.writeNumber + 1;
    const begins = writeStart === offset || writeStart === 0;
    const continuesWrite = writeNumber === this.writeNumber && writeStart === this.writeStartOffset;
    const isOldest = this.writeNumber === 0 && writeStart === 0;
    assert(
      isOldest || continuesWrite || (isNext && begins),
      `write ${writeNumber} (from ${writeStart}) after write ${this.writeNumber}`,
    );
    this.writeNumber = writeNumber;
    this.writeStartOffset = writeStart;
  }

  /** Loads the checkpoint of the oldest segment. Each later checkpoint must equal the replayed state. */
  private replayCheckpoint(record: LogRecord, payload: Buffer): void {
    assert(record.kind === 'checkpoint', 'a segment begins with a checkpoint');
    if (this.openSegments.length === 1) {
      this.state.load(record);
      return;
    }
    const sink = new ByteSink(payload.length);
    encodeRecord(this.state.checkpoint(), sink);
    const same = sink.written().equals(payload);
    assert(same, 'the checkpoint does not match the preceding segments');
  }

  /** Checks that every entry of every group was found in some segment. */
  private checkAllEntriesFound(): void {
    for (const { group, firstIndex, lastIndex, runs } of this.state.allGroups()) {
      for (let i = 0; i < runs.length; i++) {
        if (runs.segmentAt(i) !== deletedSegmentId) continue;
        const last = i + 1 < runs.length ? runs.firstIndexAt(i + 1) - 1 : lastIndex;
        const missing = `entries [${runs.firstIndexAt(i)}, ${last}] of group ${group}`;
        const log = `its log is [${firstIndex}, ${lastIndex}]`;
        const oldest = this.openSegments[0]?.id ?? 1;
        throw this.createDamageError(
          oldest,
          0,
          `${missing} are in no segment from here on; ${log}`,
        );
      }
      const begins = runs.length === 0 ? lastIndex + 1 : runs.firstIndexAt(0);
      assert(begins === firstIndex, `group ${group} begins at ${begins}, not ${firstIndex}`);
    }
  }

  private async repairEndOfLog(): Promise<void> {
    if (this.unfinishedSegment !== undefined) {
      const { file, path } = this.unfinishedSegment;
      this.unfinishedSegment = undefined;
      await file.close();
      await this.disk.remove(path);
    }
    const active = this.openSegments.at(-1);
    if (active !== undefined) {
      // Truncate even if the file has this size already. An earlier process may have died before it
      // synced its truncation, and a power failure would then bring back the bytes.
      await active.file.truncateDurably(active.size);
      // Rewrite the last write instead of only syncing it. After a failed sync, the page cache may mark
      // unwritten pages as clean, and another sync would falsely succeed.
      await active.file.writeDurably(this.lastWrite.bytes, this.lastWrite.start);
    }
    await this.disk.syncDirectory(this.directory);
  }

  private createFirstSegment(): Promise<Segment> {
    this.writeNumber = 1;
    const checkpoint = this.state.checkpoint();
    return createSegment(
      { disk: this.disk, directory: this.directory },
      { id: 1, writeNumber: this.writeNumber, checkpoint },
    );
  }

  private createDamageError(id: number, offset: number, cause: unknown): RaftLogDamaged {
    if (cause instanceof RaftLogDamaged) return cause;
    const file = join(this.directory, segmentName(id));
    const reason = cause instanceof Error ? cause.message : String(cause);
    return new RaftLogDamaged({ file, offset, reason, cause });
  }
}
