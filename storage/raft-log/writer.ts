/**
 * Group commit for the Raft log. Appends are queued until the current synchronous code or the write in flight
 * finishes. Each batch takes one write and one sync, however many groups it covers, and its callbacks run in
 * append order.
 *
 * Only this loop writes to the log. It updates the in-memory state after the sync and before the callbacks,
 * so that state always matches the disk, and a new segment's checkpoint can be taken from it between writes.
 */
import assert from 'node:assert/strict';
import { ByteSink } from './bytes.js';
import { beginFrame, endFrame } from './frame.js';
import type { LogState } from './log-state.js';
import { RecordKind, encodeRecord } from './record.js';
import type { LogRecord } from './record.js';
import { createSegment, segmentSeed } from './segment.js';
import type { SegmentSet } from './segment-set.js';

/** The approximate size limit of one batch, which bounds how long later appends wait. */
const batchBytesMax = 4_194_304;
/** Preallocation pays off only if it covers at least this many writes of the current size. */
const preallocatedWritesMin = 8;

/** A queued write, whose records become durable in the same batch. */
export interface PendingWrite {
  /** The records to write. Without records, the write is a barrier that completes after all earlier ones. */
  readonly records: readonly LogRecord[];
  /** The approximate size of the records, for the batch limit. */
  readonly bytes: number;
  readonly onDurable: () => void;
  /** Called if the log fails before this write is durable. The write may or may not be on disk. */
  readonly onLost?: (error: Error) => void;
}

/** A write whose records are computed from the durable state only when its batch starts. */
export interface DeferredWrite {
  readonly records: () => readonly LogRecord[];
  readonly onDurable: () => void;
  /** Called if the log fails before this write is durable. */
  readonly onLost: (error: Error) => void;
}

export interface WriterOptions {
  readonly segments: SegmentSet;
  readonly state: LogState;
  /** The sequence number of the last write on disk. */
  readonly writeNumber: number;
  /** A new segment is started once the active one has grown past this size. */
  readonly segmentBytes: number;
  /** The maximum number of zero bytes to preallocate after a small write. */
  readonly aheadBytesMax: number;
  /** Schedules the write loop to start after the current synchronous code. */
  readonly schedule: (run: () => void) => void;
  /** Called after each batch has become durable. */
  readonly onBatchDurable: () => void;
  /** A metrics hook, called with each write's size. It returns a callback for the write's end. */
  readonly onWrite?: ((bytes: number) => () => void) | undefined;
  /** Called on the first failure. Nothing is written or acknowledged afterwards. */
  readonly onFailure: (cause: unknown) => Error;
}

export class LogWriter {
  /** The number of synced writes since the log was opened. */
  syncs = 0;
  writtenBytes = 0;
  lastWriteBytes = 0;

  private readonly options: WriterOptions;
  /** The reusable buffer into which each batch is encoded. */
  private readonly sink = new ByteSink(65_536);
  private queue: PendingWrite[] = [];
  private priorityWrite: DeferredWrite | undefined;
  private writeNumber: number;
  /**
   * The offset at which the preallocated zeros in the active segment end. The preallocated space is
   * used up once the frames reach this offset.
   */
  private preallocatedEndOffset = 0;
  private runningWriteLoop: Promise<void> | undefined;
  private failure: Error | undefined;

  constructor(options: WriterOptions) {
    this.options = options;
    this.writeNumber = options.writeNumber;
  }

  enqueue(write: PendingWrite): void {
    if (this.failure !== undefined) {
      write.onLost?.(this.failure);
      return;
    }
    this.queue.push(write);
    this.startWriteLoop();
  }

  /** Queues a write ahead of all others. Only one such write may be pending. */
  enqueueFirst(write: DeferredWrite): void {
    assert(this.priorityWrite === undefined, 'one relocation at a time');
    if (this.failure !== undefined) {
      write.onLost(this.failure);
      return;
    }
    this.priorityWrite = write;
    this.startWriteLoop();
  }

  /** Fails the log permanently. Returns false if it had already failed. */
  fail(cause: unknown): boolean {
    if (this.failure !== undefined) return false;
    const failure = this.options.onFailure(cause);
    this.failure = failure;
    const lost = this.queue;
    this.queue = [];
    this.priorityWrite?.onLost(failure);
    this.priorityWrite = undefined;
    for (const write of lost) write.onLost?.(failure);
    return true;
  }

  /** Waits for the last write, and truncates the preallocated zeros. */
  async close(): Promise<void> {
    await this.runningWriteLoop;
    const { file, size } = this.options.segments.active;
    if (this.failure !== undefined || this.preallocatedEndOffset <= size) return;
    await file.truncateDurably(size).catch((error: unknown) => this.fail(error));
  }

  private startWriteLoop(): void {
    if (this.runningWriteLoop !== undefined) return;
    this.runningWriteLoop = new Promise((resolve) => {
      this.options.schedule(() => {
        void this.runWriteLoop().then(resolve);
      });
    });
  }

  /** Writes batches until the queue is empty. Never rejects. */
  private async runWriteLoop(): Promise<void> {
    try {
      while (
        this.failure === undefined &&
        (this.queue.length > 0 || this.priorityWrite !== undefined)
      ) {
        await this.writeNextBatch();
      }
    } catch (error) {
      this.fail(error);
    }
    // No await lies between the last queue check and this line, so any later append starts a new loop.
    this.runningWriteLoop = undefined;
  }

  private async writeNextBatch(): Promise<void> {
    if (this.options.segments.active.size >= this.options.segmentBytes) await this.rotateSegment();
    const priorityWrite = this.takePriorityWrite();
    const writes = this.takeQueuedWrites();
    const all = priorityWrite === undefined ? writes : [priorityWrite, ...writes];
    try {
      await this.writeAndApplyBatch(all);
    } catch (error) {
      this.fail(error);
      for (const write of all) write.onLost?.(this.failure ?? new Error('the Raft log failed'));
      return;
    }
    // A read may have found corruption during the write. In that case, acknowledge nothing.
    if (this.failure !== undefined) {
      for (const write of all) write.onLost?.(this.failure);
      return;
    }
    for (const write of all) write.onDurable();
    this.options.onBatchDurable();
  }

  private takePriorityWrite(): PendingWrite | undefined {
    const { priorityWrite } = this;
    if (priorityWrite === undefined) return undefined;
    const records = priorityWrite.records();
    this.priorityWrite = undefined;
    return { records, bytes: 0, onDurable: priorityWrite.onDurable, onLost: priorityWrite.onLost };
  }

  private takeQueuedWrites(): readonly PendingWrite[] {
    const { queue } = this;
    let count = 0;
    for (let bytes = 0; count < queue.length && bytes < batchBytesMax; count++) {
      bytes += queue[count]?.bytes ?? 0;
    }
    this.queue = queue.slice(count);
    return count === queue.length ? queue : queue.slice(0, count);
  }

  /** Writes and syncs one batch, then applies its records to the in-memory state. */
  private async writeAndApplyBatch(writes: readonly PendingWrite[]): Promise<void> {
    const { segments, state } = this.options;
    const { active } = segments;
    const writeStart = active.size;
    const write = {
      seed: segmentSeed(active.id),
      writeStart,
      writeNumber: this.writeNumber + 1,
    };
    const records: LogRecord[] = [];
    const offsets: number[] = [];
    // A full batch slightly exceeds its limit, and must not need a new buffer each time.
    this.sink.clear(2 * batchBytesMax);
    for (const { records: added } of writes) {
      for (const record of added) {
        const start = beginFrame(this.sink);
        encodeRecord(record, this.sink);
        const offset = writeStart + start;
        endFrame(this.sink, { start, offset, kind: RecordKind[record.kind] }, write);
        records.push(record);
        offsets.push(offset);
      }
    }
    if (records.length === 0) return;
    const bytes = this.sink.length;
    this.preallocateZeros(writeStart + bytes);
    const durable = this.options.onWrite?.(bytes);
    await active.file.writeDurably(this.sink.written(), writeStart);
    durable?.();
    this.countWrite(bytes);
    active.size = writeStart + bytes;
    offsets.push(active.size);
    for (let i = 0; i < records.length; i++) {
      const record = records[i];
      const offset = offsets[i] ?? 0;
      const length = (offsets[i + 1] ?? 0) - offset;
      if (record !== undefined) state.apply(record, { segment: active.id, offset, length });
    }
  }

  /**
   * Preallocates zeros after a small write that extends the file. The following syncs then change
   * neither the file size nor its block map, and take half as long. The zeros never extend beyond
   * `segmentBytes`, because recovery treats them as a torn write, which it tolerates only in the
   * last segment.
   */
  private preallocateZeros(end: number): void {
    const { aheadBytesMax, segmentBytes } = this.options;
    const zeros = Math.min(aheadBytesMax, segmentBytes - end, Math.floor(end / 2));
    if (end <= this.preallocatedEndOffset || zeros < preallocatedWritesMin * this.sink.length)
      return;
    this.sink.writeZeros(zeros);
    this.preallocatedEndOffset = end + zeros;
  }

  private async rotateSegment(): Promise<void> {
    const { segments, state } = this.options;
    const next = await createSegment(segments, {
      id: segments.active.id + 1,
      writeNumber: this.writeNumber + 1,
      checkpoint: state.checkpoint(),
    });
    segments.add(next);
    this.preallocatedEndOffset = 0;
    this.countWrite(next.size);
  }

  private countWrite(bytes: number): void {
    this.writeNumber++;
    this.syncs++;
    this.writtenBytes += bytes;
    this.lastWriteBytes = bytes;
  }
}
