/**
 * Bounds the memory of all gRPC calls of a node: their requests, the values that they have read, and
 * the replies that clients have not yet taken. The fuller it is, the more the node does:
 *
 * - From one half, each connection runs fewer calls at a time.
 * - From three quarters, the largest readers that make no progress are disconnected.
 * - When it is full, large requests and reads fail with KV_OVERLOADED.
 * - Small calls fail only at one and a half times the limit, so that they outlast a burst of large ones.
 */
import { KiB, MiB } from '../../runtime/bytes.js';
import { overloadedError, type KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { PeriodicTask } from '../../runtime/tasks.js';
import type { MemoryReservation } from '../../shard/base/reply-budget.js';

/** From this fraction of the limit, each connection runs fewer calls at a time. */
const contendedFraction = 0.5;
/** Stalled readers are disconnected until the memory is down to this fraction of the limit. */
const evictionFraction = 0.75;
/** Calls of up to `smallCallBytesMax` are admitted until the memory reaches this multiple of the limit. */
const smallCallFraction = 1.5;
const smallCallBytesMax = 16 * KiB;
/** The memory of a call's own objects. */
const callOverheadBytes = 2 * KiB;
/** A reader makes progress if it takes `progressBytesMin` within this time. */
export const progressIntervalMs = 2000;
const progressBytesMin = 64 * KiB;

/** A connection or stream on which replies wait for the client. */
export interface ReplyReader {
  /** Returns the total number of bytes that the client has taken. */
  readonly flushedBytes: () => number;
  /** Discards the replies, and tells the client the reason if the protocol allows it. */
  readonly disconnect: (reason: string) => void;
}

export class CallMemory {
  bytes = 0;
  /** The estimated replies of running calls. An estimate slows clients down, but rejects nothing. */
  expectedBytes = 0;
  readonly bytesMax: number;
  private readonly onDisconnect: (reason: string) => void;
  /** The readers with more than a small reply unread, and what each had taken at the last check. */
  private readonly backlogs = new Map<UnreadReplies, number>();
  private readonly progressChecks: PeriodicTask;

  constructor(bytesMax: number, clock: Clock, onDisconnect: (reason: string) => void) {
    this.bytesMax = bytesMax;
    this.onDisconnect = onDisconnect;
    this.progressChecks = new PeriodicTask(clock, progressIntervalMs, () => {
      this.disconnectStalledReaders();
      if (this.backlogs.size === 0) this.progressChecks.stop();
    });
  }

  get isContended(): boolean {
    return this.bytes + this.expectedBytes >= this.bytesMax * contendedFraction;
  }

  /** Counts a call until the caller releases it. The caller must check `isRefused`. */
  reserve(requestBytes: number): CallReservation {
    const reservation = new CallReservation(this);
    reservation.grow(requestBytes + callOverheadBytes);
    return reservation;
  }

  /** Throws KvError if the memory is full, apart from the caller's `ownBytes`. */
  requireRoom(ownBytes = 0): void {
    if (this.bytes - ownBytes >= this.bytesMax) throw this.createError();
  }

  createError(): KvError {
    return overloadedError(`${this.describeShortage()}: try again later, or request less at once`, {
      retryAfterMs: 100,
    });
  }

  describeShortage(): string {
    return (
      `gRPC requests and unread replies hold ${Math.round(this.bytes / MiB)} MiB on this node, and ` +
      `--memory-mib allows ${Math.round(this.bytesMax / MiB)} MiB`
    );
  }

  addBacklog(replies: UnreadReplies): void {
    this.backlogs.set(replies, -Infinity);
    this.progressChecks.start();
  }

  removeBacklog(replies: UnreadReplies): void {
    this.backlogs.delete(replies);
  }

  private disconnectStalledReaders(): void {
    const stalled: UnreadReplies[] = [];
    for (const [replies, flushedBefore] of this.backlogs) {
      const flushed = replies.reader.flushedBytes();
      if (flushed - flushedBefore < progressBytesMin) stalled.push(replies);
      this.backlogs.set(replies, flushed);
    }
    let excessBytes = this.bytes - this.bytesMax * evictionFraction;
    const reason = `${this.describeShortage()}: read replies as they arrive, or request less at once`;
    for (const { bytes, reader } of stalled.sort((a, b) => b.bytes - a.bytes)) {
      if (excessBytes <= 0) return;
      excessBytes -= bytes;
      this.onDisconnect(reason);
      reader.disconnect(reason);
    }
  }
}

/** The memory of one call, from its complete request until its reply. */
export class CallReservation implements MemoryReservation {
  bytes = 0;
  private isReleased = false;
  private readonly memory: CallMemory;

  constructor(memory: CallMemory) {
    this.memory = memory;
  }

  /** A call's own bytes do not count against it, so any legal call succeeds on an idle node. */
  get isRefused(): boolean {
    const { bytes, bytesMax } = this.memory;
    return (
      bytes - this.bytes >= bytesMax * (this.bytes > smallCallBytesMax ? 1 : smallCallFraction)
    );
  }

  /** Throws KvError if the memory is full. Called before work whose reply may be large. */
  requireRoom(): void {
    this.memory.requireRoom(this.bytes);
  }

  createError(): KvError {
    return this.memory.createError();
  }

  grow(bytes: number): void {
    if (this.isReleased) return;
    this.bytes += bytes;
    this.memory.bytes += bytes;
  }

  release(): void {
    this.grow(-this.bytes);
    this.isReleased = true;
  }
}

/** Counts the replies that wait for one reader. Its owner sets them to 0 when the reader is gone. */
export class UnreadReplies {
  bytes = 0;
  readonly reader: ReplyReader;
  private readonly memory: CallMemory | undefined;

  constructor(memory: CallMemory | undefined, reader: ReplyReader) {
    this.memory = memory;
    this.reader = reader;
  }

  set(bytes: number): void {
    const { memory, bytes: before } = this;
    if (memory === undefined) return;
    this.bytes = bytes;
    memory.bytes += bytes - before;
    if (before <= smallCallBytesMax && bytes > smallCallBytesMax) memory.addBacklog(this);
    else if (before > smallCallBytesMax && bytes <= smallCallBytesMax) memory.removeBacklog(this);
  }
}
