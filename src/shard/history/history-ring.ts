/**
 * The circular buffer in which all replicas of a node keep their recent events. New bytes overwrite
 * the oldest, whichever replica wrote them, so idle and removed replicas hold no memory for long,
 * and appending allocates nothing.
 *
 * An offset counts all bytes ever appended. For example, after 150 bytes in a ring of 100, the
 * offsets from 50 on are readable.
 */
import { ByteWriter, KiB } from '../../runtime/bytes.js';

/** Holds offsets into the ring, and is told from time to time to drop the overwritten ones. */
export interface RingUser {
  /** Returns false if no offset remains. */
  dropOverwritten(): boolean;
}

/** Users drop their overwritten offsets this often while the ring fills once. */
const cleanupsPerLap = 8;
/** At most this many writers are kept for reuse. */
const spareWritersMax = 8;
/** A writer that has grown beyond this size is not kept for reuse. */
const spareWriterBytesMax = 512 * KiB;

export class HistoryRing {
  /** The size in bytes. With 0, the node keeps no history. */
  readonly capacity: number;
  /** The offset of the next byte to append. */
  end = 0;
  /** The number of log entries whose events were too large to keep. */
  oversizedEntries = 0;
  /** The operating system provides the pages only as they are first written. */
  private readonly buffer: Buffer;
  private readonly users = new Set<RingUser>();
  private nextCleanup = 0;
  private readonly spareWriters: ByteWriter[] = [];

  constructor(capacity: number) {
    this.capacity = capacity;
    this.buffer = Buffer.allocUnsafeSlow(capacity);
  }

  /** `append` rejects the events of a log entry that are larger than this. */
  get entryBytesMax(): number {
    return this.capacity / 2;
  }

  /** The oldest readable offset. */
  get start(): number {
    return Math.max(0, this.end - this.capacity);
  }

  /**
   * Appends the events of one log entry and returns their offset. Returns undefined if they exceed
   * half of the ring, because they would then cost the other replicas their history.
   */
  append(user: RingUser, bytes: Buffer, from: number, to: number): number | undefined {
    if (to - from > this.entryBytesMax) {
      if (this.capacity > 0) this.oversizedEntries++;
      return undefined;
    }
    if (this.end >= this.nextCleanup) this.cleanUp();
    this.users.add(user);
    const offset = this.end;
    const copied = bytes.copy(this.buffer, offset % this.capacity, from, to);
    if (from + copied < to) bytes.copy(this.buffer, 0, from + copied, to);
    this.end += to - from;
    return offset;
  }

  /** Returns readable bytes, which the next `append` may overwrite. */
  view(offset: number, length: number): Buffer {
    const at = offset % this.capacity;
    const bytes = this.buffer.subarray(at, at + length);
    return bytes.length === length ? bytes : Buffer.concat([bytes, this.buffer], length);
  }

  private cleanUp(): void {
    this.nextCleanup = this.end + this.capacity / cleanupsPerLap;
    for (const user of this.users) if (!user.dropOverwritten()) this.users.delete(user);
  }

  /** Lends an empty writer, in which an apply batch collects its events until it is written. */
  borrowWriter(): ByteWriter {
    return this.spareWriters.pop() ?? new ByteWriter();
  }

  returnWriter(writer: ByteWriter): void {
    if (writer.size > spareWriterBytesMax || this.spareWriters.length >= spareWritersMax) return;
    writer.truncate(0);
    this.spareWriters.push(writer);
  }
}
