/**
 * Applies backpressure to the unary calls of one connection. If a client sends requests faster than
 * it reads replies, the unread replies would fill the node's memory. A call therefore starts only
 * while the unread bytes, plus the expected replies of running calls, are below a limit. For
 * example, a client that stops reading 1 MiB values soon has its further gets queued instead of
 * executed.
 */
import type { Expiring } from '../../router/deadlines.js';
import type { CallTerms } from '../../router/unary.js';

/**
 * The maximum number of concurrent calls that return values. The effective limit is lower when
 * recent replies have been large.
 */
const runningMax = 256;
/** The concurrency limit for a new connection, whose reply sizes are not known yet. */
const runningAtFirst = 32;
/**
 * Calls with small replies keep starting until the unread bytes reach this multiple of the limit.
 */
const smallRoom = 4;
/** The weight of the latest reply in the exponential moving average of reply sizes. */
const latestShare = 1 / 8;

export interface ReplyRoomLimits {
  /** No further call that returns values starts while this many reply bytes are unread. */
  readonly unreadBytesMax: number;
}

/**
 * Tracks a connection's unread reply bytes, and estimates the size of the replies that running
 * calls will add.
 */
export class ReplyRoom {
  unreadBytes = 0;
  private running = 0;
  private replyBytes: number;
  private readonly bytesMax: number;

  constructor({ unreadBytesMax }: ReplyRoomLimits) {
    this.bytesMax = unreadBytesMax;
    this.replyBytes = unreadBytesMax / runningAtFirst;
  }

  get isFull(): boolean {
    return this.unreadBytes >= this.bytesMax;
  }

  /**
   * Returns true if another call may start. `mayBeLarge` marks calls that return values; other
   * calls have a higher limit, because their replies are tiny.
   */
  has(mayBeLarge: boolean): boolean {
    if (!mayBeLarge) return this.unreadBytes < smallRoom * this.bytesMax;
    const replyBytes = Math.max(this.replyBytes, this.bytesMax / runningMax);
    return this.unreadBytes + this.running * replyBytes < this.bytesMax;
  }

  begin(mayBeLarge: boolean): void {
    if (mayBeLarge) this.running += 1;
  }

  /**
   * Records the end of a call. `bytes` is the size of its reply, which now counts as unread, or
   * undefined if it has no reply.
   */
  end(mayBeLarge: boolean, bytes: number | undefined): void {
    if (mayBeLarge) this.running -= 1;
    if (bytes === undefined) return;
    this.unreadBytes += bytes;
    if (mayBeLarge) this.replyBytes += (bytes - this.replyBytes) * latestShare;
  }

  /** Records that reply bytes have been sent to the client or discarded. */
  taken(bytes: number): void {
    this.unreadBytes -= bytes;
  }
}

/** A call whose start is delayed until the connection has capacity for its reply. */
export interface FlowingCall {
  readonly mayBeLarge: boolean;
  run(): void;
}

/** The connection on which the client reads its replies. */
export interface Reader {
  /** Returns the total number of bytes sent to the client on this connection. */
  readonly takenBytes: () => number;
  /** Closes the connection and tells the client the reason. */
  readonly cut: (reason: string) => void;
}

export class ReplyFlow {
  readonly terms: CallTerms;
  /**
   * True if the connection carries requests forwarded by another node. Such a connection is never
   * closed for slow reading, because that would affect all of that node's clients.
   */
  isFromNode = false;
  private readonly reader: Reader;
  private readonly room: ReplyRoom;
  /**
   * The waiting calls in arrival order. There are two queues, so that calls with small replies do
   * not wait behind those with large ones.
   */
  private readonly waiting = { large: new Set<FlowingCall>(), small: new Set<FlowingCall>() };
  private isDue = false;
  private patience: Expiring | undefined;

  constructor(terms: CallTerms, reader: Reader) {
    this.terms = terms;
    this.reader = reader;
    this.room = new ReplyRoom(terms.limits);
  }

  /** Runs the call now, or as soon as there is capacity for its reply. */
  begin(call: FlowingCall): void {
    const line = this.lineOf(call);
    if (line.size > 0 || !this.room.has(call.mayBeLarge)) line.add(call);
    else this.run(call);
  }

  /**
   * Records the end of a call, including one that never started. `bytes` is the size of its reply,
   * if any.
   */
  end(call: FlowingCall, bytes?: number): void {
    const line = this.lineOf(call);
    if (line.size > 0 && line.delete(call)) return;
    this.room.end(call.mayBeLarge, bytes);
    if (this.room.isFull) this.watch();
    this.runSoon();
  }

  /** Records that reply bytes have been sent or discarded, which may let waiting calls start. */
  taken(bytes: number): void {
    this.room.taken(bytes);
    if (this.patience !== undefined && !this.room.isFull) {
      this.terms.deadlines.leave(this.patience);
      this.patience = undefined;
    }
    this.runSoon();
  }

  private lineOf({ mayBeLarge }: FlowingCall): Set<FlowingCall> {
    return mayBeLarge ? this.waiting.large : this.waiting.small;
  }

  private run(call: FlowingCall): void {
    this.room.begin(call.mayBeLarge);
    call.run();
  }

  /**
   * Starts waiting calls at the end of the event-loop tick. The delay matters when a connection
   * breaks: all its calls end within one tick, and none of them should start.
   */
  private runSoon(): void {
    const { large, small } = this.waiting;
    if (this.isDue || large.size + small.size === 0) return;
    this.isDue = true;
    this.terms.clock.atEndOfTick(() => {
      this.isDue = false;
      for (const line of [small, large])
        for (const call of line) {
          if (!this.room.has(call.mayBeLarge)) break;
          line.delete(call);
          this.run(call);
        }
    });
  }

  /**
   * Starts a timer that disconnects the client if it reads nothing while its reply buffer is full.
   */
  private watch(): void {
    const { clock, deadlines, limits } = this.terms;
    if (this.patience !== undefined || this.isFromNode) return;
    const before = this.reader.takenBytes();
    this.patience = {
      deadlineMs: clock.monotonicMs() + limits.unreadMsMax,
      expire: () => {
        this.patience = undefined;
        if (this.isFromNode) return;
        if (this.reader.takenBytes() > before) this.watch();
        else this.reader.cut(unreadReason(this.room.unreadBytes, limits.unreadMsMax));
      },
    };
    deadlines.enter(this.patience);
  }
}

function unreadReason(bytes: number, ms: number): string {
  return (
    `the client has ${bytes} bytes of replies to read and took none for ${ms} ms: ` +
    'read replies as they arrive, or request less at once'
  );
}
