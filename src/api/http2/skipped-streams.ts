/**
 * Tracks the *skipped* streams of one connection: those whose requests were refused at their HEADERS
 * frame. They have no `ServerStream` object, their DATA is discarded, and all get the same response.
 * The responses are held back and written together, because a system call costs more than a refusal.
 *
 * Invariant: a skipped stream counts as open until its response is written, and is answered in
 * bounded time. For example, if 8 refused requests end at 0 ms and the connection writes a reply at
 * 20 ms, their responses share that write. Without a reply, they leave by 50 ms.
 */
import type { Clock } from '../../runtime/clock.js';
import { PeriodicTask } from '../../runtime/tasks.js';

/** The response to a complete request waits at most this long for other output of its connection. */
export const holdMsMax = 50;
/**
 * A refused request that is still arriving gets at least this long to end, and at most twice as long.
 * Answering it before its end needs an RST_STREAM, and HAProxy then forwards only that reset, so the
 * client would not see the response.
 */
export const unfinishedMsMin = 1000;

/** The answer to a request that is refused at its HEADERS frame. */
export interface Refusal {
  /** The header block that is the whole response. It must be the same for all refusals of a connection. */
  readonly response: Uint8Array;
  /** True if the response must not be held back, because the client will not wait long for it. */
  readonly isUrgent: boolean;
}

/** The methods of the HTTP/2 connection with which `SkippedStreams` answers refused requests. */
export interface SkippedStreamsOwner {
  /** Schedules a write, which includes the held responses. */
  flushSoon(): void;
  /** Lets the peer send `bytes` more bytes on a stream. */
  sendWindowUpdate(streamId: number, bytes: number): void;
  /** Turns a skipped stream into an ordinary `ServerStream`, and queues its response at once. */
  promoteSkipped(streamId: number): unknown;
}

const noResponse = new Uint8Array();

export class SkippedStreams {
  /** The encoded response headers that every refused request gets. */
  response: Uint8Array = noResponse;
  /**
   * The ids of the streams whose requests are still arriving. This is an array, because it usually
   * alternates between zero and one element, and a Map would then allocate a new hash table each time.
   */
  private unfinished: number[] = [];
  /** For each stream in `unfinished`, the bytes that have not been returned to its window. */
  private unacknowledgedBytes: number[] = [];
  /** The ids of the streams whose requests are complete, and whose responses are held back. */
  private held: number[] = [];
  private newestId = 0;
  /**
   * The id of the newest stream whose refusal is urgent. Older streams count as urgent too, which
   * costs at most an early write and saves a flag for each stream.
   */
  private newestUrgentId = 0;
  /** The highest stream id at the previous timeout check. A request up to this id that is still arriving at the next check is overdue. */
  private checkedId = 0;
  private msSinceCheck = 0;
  private readonly timer: PeriodicTask;
  private readonly streamWindowBytes: number;
  private readonly owner: SkippedStreamsOwner;

  constructor(owner: SkippedStreamsOwner, clock: Clock, streamWindowBytes: number) {
    this.owner = owner;
    this.streamWindowBytes = streamWindowBytes;
    this.timer = new PeriodicTask(clock, holdMsMax, () => this.onTimer());
  }

  get size(): number {
    return this.unfinished.length + this.held.length;
  }

  get hasHeld(): boolean {
    return this.held.length > 0;
  }

  add(streamId: number, { response, isUrgent }: Refusal): void {
    this.response = response;
    this.unfinished.push(streamId);
    this.unacknowledgedBytes.push(0);
    this.newestId = streamId;
    if (isUrgent) this.newestUrgentId = streamId;
    this.timer.start();
  }

  /** Discards a DATA frame. Returns false if the stream is not a skipped one that expects data. */
  skipData(streamId: number, length: number, endStream: boolean): boolean {
    const index = this.unfinished.indexOf(streamId);
    if (index < 0) return false;
    const bytes = (this.unacknowledgedBytes[index] ?? 0) + length;
    if (endStream) {
      this.removeUnfinished(index);
      this.held.push(streamId);
      if (streamId <= this.newestUrgentId) this.owner.flushSoon();
    } else if (bytes < this.streamWindowBytes / 2) this.unacknowledgedBytes[index] = bytes;
    else {
      this.unacknowledgedBytes[index] = 0;
      this.owner.sendWindowUpdate(streamId, bytes);
    }
    return true;
  }

  /** Forgets a stream. Returns the state of its request, or undefined if it was not skipped. */
  remove(streamId: number): 'unfinished' | 'complete' | undefined {
    if (this.held.includes(streamId)) {
      removeAt(this.held, this.held.indexOf(streamId));
      return 'complete';
    }
    if (!this.unfinished.includes(streamId)) return undefined;
    this.removeUnfinished(this.unfinished.indexOf(streamId));
    return 'unfinished';
  }

  /** Returns and forgets the streams whose responses are held back. The caller must write those. */
  takeHeld(): readonly number[] {
    const { held } = this;
    this.held = [];
    return held;
  }

  /** Forgets all streams. Called when the connection ends. */
  clear(): void {
    this.unfinished = [];
    this.unacknowledgedBytes = [];
    this.held = [];
    this.timer.stop();
  }

  private removeUnfinished(index: number): void {
    removeAt(this.unfinished, index);
    removeAt(this.unacknowledgedBytes, index);
  }

  private onTimer(): void {
    if (this.size === 0) this.timer.stop();
    if (this.hasHeld) this.owner.flushSoon();
    this.msSinceCheck += holdMsMax;
    if (this.msSinceCheck < unfinishedMsMin) return;
    // Stream ids only grow, so an id tells whether its stream was already open at the previous check.
    const overdue = this.unfinished.filter((streamId) => streamId <= this.checkedId);
    for (const streamId of overdue) this.owner.promoteSkipped(streamId);
    this.checkedId = this.newestId;
    this.msSinceCheck = 0;
  }
}

/** Removes an element in constant time, by moving the last one to its place. */
function removeAt(numbers: number[], index: number): void {
  const last = numbers.pop();
  if (last !== undefined && index < numbers.length) numbers[index] = last;
}
