/**
 * Generates open-loop load: requests arrive at a fixed rate, whether or not earlier ones have been
 * answered. A closed loop slows down with its server, and so cannot overload it.
 *
 * As in a real client, a request that flow control holds back waits in its connection's queue. Its
 * latency and its deadline count from the time at which it was due.
 */
import { setTimeout as sleep } from 'node:timers/promises';

export interface CallRecorder {
  recordSuccess(startMs: number): void;
  recordFailure(startMs: number): void;
}

export interface OpenLoopConnection {
  /** The number of requests that were sent and are not yet answered. */
  readonly pendingCount: number;
  /** The number of further requests that flow control allows now. */
  readonly freeCount: number;
  readonly isClosed: boolean;
  /** Sends one request for each start time, all in one write. */
  send(startTimesMs: readonly number[]): void;
  close(): void;
}

export interface Arrivals {
  readonly perSecond: number;
  /** The number of requests that arrive together at one connection, and so share a write. */
  readonly perWrite: number;
  /** A request that has waited in the queue for this long fails without being sent. */
  readonly deadlineMs: number;
}

/** Hands the requests to the connections in turn, and queues those that cannot be sent yet. */
export class OpenLoop {
  private readonly queues: readonly {
    readonly connection: OpenLoopConnection;
    readonly startTimesMs: number[];
  }[];
  private readonly arrivals: Arrivals;
  private readonly recorder: CallRecorder;
  private readonly startMs: number;
  private writeCount = 0;

  constructor(
    connections: readonly OpenLoopConnection[],
    arrivals: Arrivals,
    recorder: CallRecorder,
    startMs: number,
  ) {
    this.queues = connections.map((connection) => ({ connection, startTimesMs: [] }));
    this.arrivals = arrivals;
    this.recorder = recorder;
    this.startMs = startMs;
  }

  /** Sends the waiting requests and then the newly due ones, as far as flow control allows. */
  advance(nowMs: number): void {
    const { perSecond, perWrite } = this.arrivals;
    for (let n = 0; n < this.queues.length; n++) this.drainQueue(n, nowMs);
    for (;;) {
      const dueMs = this.startMs + (1000 * this.writeCount * perWrite) / perSecond;
      if (dueMs > nowMs) return;
      const index = this.writeCount++ % this.queues.length;
      for (let n = 0; n < perWrite; n++) this.queues[index]?.startTimesMs.push(dueMs);
      this.drainQueue(index, nowMs);
    }
  }

  private drainQueue(index: number, nowMs: number): void {
    const queue = this.queues[index];
    if (queue === undefined || queue.startTimesMs.length === 0) return;
    const { connection, startTimesMs } = queue;
    const firstLive = startTimesMs.findIndex((ms) => nowMs - ms < this.arrivals.deadlineMs);
    for (const ms of startTimesMs.splice(0, firstLive < 0 ? Infinity : firstLive))
      this.recorder.recordFailure(ms);
    const sendable = startTimesMs.splice(0, connection.freeCount);
    if (sendable.length > 0) connection.send(sendable);
  }
}

/** Keeps `depth` requests in flight on each connection, which finds the server's capacity. */
export function refill(
  connections: readonly OpenLoopConnection[],
  depth: number,
  nowMs: number,
): void {
  for (const connection of connections) {
    const count = Math.min(depth - connection.pendingCount, connection.freeCount);
    if (count > 0) connection.send(Array.from({ length: count }, () => nowMs));
  }
}

/** Calls `advance` about once per millisecond for the given time. Replies are read in between. */
export async function driveLoad(advance: (nowMs: number) => void, seconds: number): Promise<void> {
  for (const endMs = performance.now() + seconds * 1000; performance.now() < endMs; await sleep(1))
    advance(performance.now());
}
