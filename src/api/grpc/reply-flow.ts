/**
 * Applies backpressure to the unary calls of one connection. If a client sends requests faster than
 * it reads replies, the unread replies would fill the node's memory. A call therefore starts only
 * while the unread bytes, plus the expected replies of running calls, are below a limit. For
 * example, a client that stops reading 1 MiB values soon has its further gets queued instead of
 * executed.
 */
import { ConnectionQueue } from '../../router/admission/admission-queue.js';
import {
  UnreadReplies,
  type CallMemory,
  type ReplyReader,
} from '../../router/memory/call-memory.js';
import type { DeadlineWaiter } from '../../router/calls/deadlines.js';
import { unreservedBytesMax } from '../../router/memory/reply-memory.js';
import type { RpcEnvironment } from '../../router/calls/unary.js';
import { oncePerTick, PeriodicTask } from '../../runtime/tasks.js';

/**
 * The maximum number of concurrent calls that return values. The effective limit is lower when
 * recent replies have been large.
 */
const runningCallsMax = 256;
/** The concurrency limit for a new connection, whose reply sizes are not known yet. */
const initialRunningCallsMax = 32;
/**
 * Calls with small replies may start until the unread bytes reach this multiple of
 * `unreadBytesMax`.
 */
const smallReplyFactor = 4;
/** The weight of the latest reply in the exponential moving average of reply sizes. */
const latestReplyWeight = 1 / 8;
/** While the node's memory is contended, a connection gets this part of `unreadBytesMax`. */
const contendedFraction = 1 / 16;
/**
 * A call that has kept others waiting for two of these intervals is *parked*: it no longer counts
 * toward the connection's limit, because it probably waits for a lock or a leader.
 */
export const parkIntervalMs = 50;
/** A connection may have this many parked calls. */
const parkedCallsMax = 768;
/** The expected replies of parked calls may add up to this multiple of `unreadBytesMax`. */
const parkedBytesFactor = 8;

/**
 * Tracks a connection's unread reply bytes, and estimates the size of the replies that running
 * calls will add.
 */
export class ReplyBudget {
  unreadBytes = 0;
  private runningLargeCalls = 0;
  private parkedCalls = 0;
  /** Counts how often calls have been parked. A call is parked if it began two or more generations ago. */
  private generation = 0;
  /** The running calls of the previous generation, which are the next to be parked. */
  private agingCalls = 0;
  private averageReplyBytes: number;
  private readonly bytesMax: number;
  private readonly memory: CallMemory | undefined;
  /** This connection's part of `CallMemory.expectedBytes`. */
  private expectedBytes = 0;

  constructor({ limits: { unreadBytesMax }, memory }: RpcEnvironment) {
    this.memory = memory;
    this.bytesMax = unreadBytesMax;
    this.averageReplyBytes = unreadBytesMax / initialRunningCallsMax;
  }

  get isFull(): boolean {
    return this.unreadBytes >= this.bytesMax;
  }

  /**
   * Returns true if another call may start. `mayBeLarge` marks calls that return values; other
   * calls have a higher limit, because their replies are tiny.
   */
  hasCapacity(mayBeLarge: boolean): boolean {
    if (!mayBeLarge) return this.unreadBytes < smallReplyFactor * this.bytesMax;
    const replyBytes = Math.max(this.averageReplyBytes, this.bytesMax / runningCallsMax);
    const bytesMax = this.bytesMax * (this.memory?.isContended === true ? contendedFraction : 1);
    return this.unreadBytes + (this.runningLargeCalls - this.parkedCalls) * replyBytes < bytesMax;
  }

  /** Returns the generation that the caller must pass to `end`. */
  begin(mayBeLarge: boolean): number {
    if (mayBeLarge) this.countLargeCalls(1);
    return this.generation;
  }

  /**
   * Moves the calls that have run for a whole interval to a quota of their own, so that they do not
   * block the connection. Called every `parkIntervalMs` while other calls wait.
   */
  parkSlowCalls(): void {
    const parked = this.parkedCalls + this.agingCalls;
    const fits = parked * this.averageReplyBytes <= parkedBytesFactor * this.bytesMax;
    if (parked > parkedCallsMax || !fits || this.memory?.isContended === true) return;
    this.parkedCalls = parked;
    this.agingCalls = this.runningLargeCalls - parked;
    this.generation++;
  }

  private countLargeCalls(change: 1 | -1): void {
    this.runningLargeCalls += change;
    const expectedBytes = Math.ceil(this.runningLargeCalls * this.averageReplyBytes);
    if (this.memory !== undefined) this.memory.expectedBytes += expectedBytes - this.expectedBytes;
    this.expectedBytes = expectedBytes;
  }

  /**
   * Records the end of a call. `bytes` is the size of its reply, which now counts as unread, or
   * undefined if it has no reply.
   */
  end(mayBeLarge: boolean, bytes: number | undefined, generation: number): void {
    if (mayBeLarge) {
      this.countLargeCalls(-1);
      if (generation === this.generation - 1) this.agingCalls--;
      else if (generation < this.generation) this.parkedCalls--;
    }
    if (bytes === undefined) return;
    this.unreadBytes += bytes;
    if (mayBeLarge) this.averageReplyBytes += (bytes - this.averageReplyBytes) * latestReplyWeight;
  }

  /** Records that reply bytes have been sent to the client or discarded. */
  releaseBytes(bytes: number): void {
    this.unreadBytes -= bytes;
  }
}

/** A call whose start is delayed until the connection has capacity for its reply. */
export interface ThrottledCall {
  /** True if the call returns values, so that its reply may be large. */
  readonly mayBeLarge: boolean;
  /** Set by flow control when the call starts. */
  generation: number;
  run(): void;
}

export class ReplyFlowControl {
  /** The limits and services that all RPCs share. */
  readonly terms: RpcEnvironment;
  /** The connection's admission queue. A call must be admitted there before it enters flow control. */
  readonly queue: ConnectionQueue | undefined;
  /**
   * True if the connection carries requests forwarded by another node. Such a connection is never
   * closed for slow reading, because that would affect all of that node's clients.
   */
  isFromNode = false;
  /** Undefined for a peer connection, which has its own liveness check. */
  private readonly connection: ReplyReader | undefined;
  private readonly budget: ReplyBudget;
  private readonly unread: UnreadReplies | undefined;
  /**
   * The waiting calls in arrival order. There are two queues, so that calls with small replies do
   * not wait behind those with large ones. Most connections never need them.
   */
  private waitingCalls: Record<'large' | 'small', Set<ThrottledCall>> | undefined;
  /**
   * The reply bytes that this connection has added to the node's `ReplyMemory`. Only connections
   * from other nodes add any, because a client that does not read is disconnected instead.
   */
  private unsentBytes = 0;
  /** Both are created when they are first needed, which keeps an idle connection small. */
  private scheduleRun: (() => void) | undefined;
  private parking: PeriodicTask | undefined;
  private readTimeout: DeadlineWaiter | undefined;

  constructor(terms: RpcEnvironment, connection: ReplyReader | undefined) {
    this.terms = terms;
    this.queue = terms.admission && new ConnectionQueue(terms.admission);
    this.connection = connection;
    this.budget = new ReplyBudget(terms);
    this.unread = connection && new UnreadReplies(terms.memory, connection);
  }

  /** Runs the call now, or as soon as there is capacity for its reply. */
  begin(call: ThrottledCall): void {
    const mustQueue = (this.findQueue(call)?.size ?? 0) > 0;
    if (mustQueue || !this.budget.hasCapacity(call.mayBeLarge)) {
      this.waitingCalls ??= { large: new Set(), small: new Set() };
      this.findQueue(call)?.add(call);
      if (call.mayBeLarge) this.startParking();
    } else this.run(call);
  }

  /**
   * Records the end of a call, including one that never started. `bytes` is the size of its reply,
   * if any.
   */
  end(call: ThrottledCall, bytes?: number): void {
    const queue = this.findQueue(call);
    if (queue !== undefined && queue.size > 0 && queue.delete(call)) {
      this.addUnreadBytes(bytes);
      return;
    }
    this.budget.end(call.mayBeLarge, bytes, call.generation);
    this.countUnreadBytes();
    if (this.budget.isFull) this.startReadTimeout();
    this.scheduleWaitingCalls();
  }

  /** Counts the reply of a queued or suspended call as unread. A running call uses `end`. */
  addUnreadBytes(bytes = 0): void {
    this.budget.unreadBytes += bytes;
  }

  /** Records that reply bytes have been sent or discarded, which may let waiting calls start. */
  releaseBytes(bytes: number): void {
    this.budget.releaseBytes(bytes);
    this.countUnreadBytes();
    if (this.readTimeout !== undefined && !this.budget.isFull) {
      this.terms.deadlines.remove(this.readTimeout);
      this.readTimeout = undefined;
    }
    this.scheduleWaitingCalls();
  }

  private startParking(): void {
    this.parking ??= new PeriodicTask(this.terms.clock, parkIntervalMs, () => {
      this.budget.parkSlowCalls();
      this.scheduleWaitingCalls();
      if (this.waitingCalls?.large.size === 0) this.parking?.stop();
    });
    this.parking.start();
  }

  private countUnreadBytes(): void {
    const { unreadBytes } = this.budget;
    this.unread?.set(this.isFromNode ? 0 : unreadBytes);
    const isPeer = this.isFromNode || this.connection === undefined;
    const unsentBytes = isPeer && unreadBytes > unreservedBytesMax ? unreadBytes : 0;
    if (unsentBytes === this.unsentBytes) return;
    this.terms.replyMemory?.countUnsent(unsentBytes - this.unsentBytes);
    this.unsentBytes = unsentBytes;
  }

  private findQueue({ mayBeLarge }: ThrottledCall): Set<ThrottledCall> | undefined {
    return mayBeLarge ? this.waitingCalls?.large : this.waitingCalls?.small;
  }

  private run(call: ThrottledCall): void {
    call.generation = this.budget.begin(call.mayBeLarge);
    call.run();
  }

  /**
   * Starts waiting calls at the end of the event-loop tick. The delay matters when a connection
   * breaks: all its calls end within one tick, and none of them should start.
   */
  private scheduleWaitingCalls(): void {
    if (this.waitingCalls === undefined) return;
    const { large, small } = this.waitingCalls;
    if (large.size + small.size === 0) return;
    this.scheduleRun ??= oncePerTick(this.terms.clock, () => {
      for (const queue of [small, large])
        for (const call of queue) {
          if (!this.budget.hasCapacity(call.mayBeLarge)) break;
          queue.delete(call);
          this.run(call);
        }
    });
    this.scheduleRun();
  }

  /**
   * Starts a timer that disconnects the client if it reads nothing while its reply buffer is full.
   */
  private startReadTimeout(): void {
    const { clock, deadlines, limits } = this.terms;
    const { connection } = this;
    if (this.readTimeout !== undefined || this.isFromNode || connection === undefined) return;
    const before = connection.flushedBytes();
    this.readTimeout = {
      deadlineMs: clock.monotonicMs() + limits.unreadMsMax,
      expire: () => {
        this.readTimeout = undefined;
        if (this.isFromNode) return;
        if (connection.flushedBytes() > before) this.startReadTimeout();
        else
          connection.disconnect(describeUnreadReplies(this.budget.unreadBytes, limits.unreadMsMax));
      },
    };
    deadlines.add(this.readTimeout);
  }
}

function describeUnreadReplies(bytes: number, ms: number): string {
  return (
    `the client has ${bytes} bytes of replies to read and took none for ${ms} ms: ` +
    'read replies as they arrive, or request less at once'
  );
}
