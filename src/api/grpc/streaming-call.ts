/**
 * The life cycle of one streaming gRPC call, whichever server carries it. It enforces the deadline,
 * applies backpressure to the handler, counts unread replies against the node's memory, and sends
 * exactly one status.
 */
import type { UserPermissions } from '../../auth/access.js';
import { KiB } from '../../runtime/bytes.js';
import { KvError } from '../../runtime/errors.js';
import { UnreadReplies } from '../../router/memory/call-memory.js';
import type { DeadlineWaiter } from '../../router/calls/deadlines.js';
import type { RpcEnvironment } from '../../router/calls/unary.js';
import { Lifetime } from '../../runtime/lifetime.js';
import { parseTimeoutMs } from '../../wire/grpc-frame.js';
import { toKvError, toStatusTrailers } from '../../wire/status.js';
import { okStatus, type CallStatus } from './call-status.js';
import { adaptErrorToAttempt, type CallAttempt } from './retried-call.js';
import { isBidirectional } from './stream-methods.js';

/**
 * A stream is backed up above this many unsent bytes. It equals the mark at which the lean listener
 * reports a drain.
 */
export const queuedBytesMax = 16 * KiB;

/** Carries the replies of a streaming call. It calls `onDrained` and `close` on that call. */
export interface StreamResponder {
  /** The memory of the replies that wait for the client. */
  readonly queuedBytes: number;
  readonly queuedReplies: number;
  /** The total number of bytes that the client has taken. */
  readonly flushedBytes: number;
  /** Queues one message, which is the concatenation of `parts`. */
  write(parts: readonly Uint8Array[]): void;
  /** Queues the status behind the replies. */
  end(status: CallStatus): void;
  /** Discards the queued replies and the status. */
  reset(): void;
}

/** The limits on the replies that a client leaves unread. */
export interface UnreadLimits {
  /** The handler waits from this many queued replies on, or from one while memory is contended. */
  readonly repliesMax: number;
  /** The call fails if its client reads nothing for this long while the handler waits. */
  readonly msMax: number;
}

export class StreamingCall extends Lifetime implements DeadlineWaiter {
  deadlineMs = Infinity;
  attempt: CallAttempt = { path: '', previousAttempts: 0 };
  /** Returns the caller's current permissions, as `ReplySink.access` does. */
  readonly access: () => UserPermissions | undefined;
  /** Called when the stream can take replies again after `write` has returned false. */
  onWritable: (() => void) | undefined;
  readonly terms: RpcEnvironment;
  private readonly responder: StreamResponder;
  private unread: UnreadReplies | undefined;
  private readTimeout: DeadlineWaiter | undefined;
  /** The promise that `send` returns during backpressure, and the function that resolves it. */
  private drained: Promise<void> | undefined;
  private resolveDrained: (() => void) | undefined;

  constructor(terms: RpcEnvironment, responder: StreamResponder, access: StreamingCall['access']) {
    super();
    this.terms = terms;
    this.responder = responder;
    this.access = access;
  }

  /** Sets the deadline. Unlike that of a unary call, it has no default and no maximum. */
  begin(
    { path, previousAttempts }: CallAttempt,
    timeout: string | undefined,
    startedMs: number,
  ): void {
    this.attempt = { path, previousAttempts };
    try {
      this.deadlineMs = startedMs + (parseTimeoutMs(timeout) ?? Infinity);
      if (timeout !== undefined) this.terms.deadlines.add(this);
    } catch (error) {
      this.fail(error);
    }
  }

  /** Runs the handler. Never rejects, because any error becomes the call's status. */
  async serve(handle: () => Promise<void>): Promise<void> {
    try {
      if (!this.ended) await handle();
      this.finish(okStatus);
    } catch (error) {
      this.fail(error);
    }
  }

  /**
   * Queues a reply for a handler that bounds its own memory. After it has returned false, the handler
   * should wait for `onWritable`.
   */
  write(parts: readonly Uint8Array[]): boolean {
    if (!this.ended) this.responder.write(parts);
    return this.responder.queuedBytes <= queuedBytesMax;
  }

  /** Queues a reply, and resolves when the stream can take more or has ended. */
  send(message: Uint8Array, limits: UnreadLimits): Promise<void> {
    const { responder, terms } = this;
    if (!this.ended && !this.write([message])) {
      this.unread ??= new UnreadReplies(terms.memory, {
        flushedBytes: () => responder.flushedBytes,
        disconnect: () => {
          this.reset();
        },
      });
      this.unread.set(responder.queuedBytes);
      if (responder.queuedReplies >= limits.repliesMax || terms.memory?.isContended === true)
        this.drained ??= new Promise((resolve) => {
          this.resolveDrained = resolve;
          this.startReadTimeout(limits.msMax);
        });
    }
    return this.drained ?? Promise.resolve();
  }

  /** Called by the responder when its queue has shrunk to `queuedBytesMax`. */
  onDrained(): void {
    this.unread?.set(0);
    this.endBackpressure();
    if (!this.ended) this.onWritable?.();
  }

  expire(): void {
    // The batches of a Pipeline that have no reply yet may still be applied.
    const outcome = isBidirectional(this.attempt.path) ? 'unknown' : 'notApplied';
    const message = 'the deadline of the stream has passed: continue after its last reply';
    this.fail(new KvError(message, { code: 'KV_DEADLINE', outcome }));
  }

  fail(error: unknown): void {
    if (!this.ended)
      this.finish(toStatusTrailers(adaptErrorToAttempt(toKvError(error), this.attempt)));
  }

  finish(status: CallStatus): void {
    if (this.markEnded()) this.responder.end(status);
  }

  /** Resets an ended call unless its client reads the remaining replies within `graceMs`. */
  discardUnreadAfter(graceMs: number): void {
    if (this.responder.queuedBytes <= queuedBytesMax) return;
    if (graceMs === 0) this.reset();
    else
      this.setReadTimeout(graceMs, () => {
        this.reset();
      });
  }

  /** Called when the stream closes, because the status was sent or because the client is gone. */
  close(): void {
    this.unread?.set(0);
    this.markEnded();
    this.endBackpressure();
  }

  /** A status would queue behind the unread replies, so only a reset frees their memory. */
  private reset(): void {
    this.responder.reset();
    this.close();
  }

  /** Fails the call if the client reads nothing for `ms`. A slow client that reads is not cut off. */
  private startReadTimeout(ms: number): void {
    const before = this.responder.flushedBytes;
    this.setReadTimeout(ms, () => {
      if (this.responder.flushedBytes > before) this.startReadTimeout(ms);
      else this.fail(slowClientError(ms));
    });
  }

  private setReadTimeout(ms: number, expire: () => void): void {
    this.readTimeout = { deadlineMs: this.terms.clock.monotonicMs() + ms, expire };
    this.terms.deadlines.add(this.readTimeout);
  }

  private endBackpressure(): void {
    if (this.readTimeout !== undefined) this.terms.deadlines.remove(this.readTimeout);
    this.readTimeout = undefined;
    this.drained = undefined;
    this.resolveDrained?.();
  }

  private markEnded(): boolean {
    if (this.ended) return false;
    this.terms.deadlines.remove(this);
    this.endBackpressure();
    this.end();
    return true;
  }
}

function slowClientError(ms: number): KvError {
  return new KvError(
    `the client did not read replies for ${ms} ms: read faster, or continue after the last reply`,
    { code: 'KV_SLOW_CLIENT', outcome: 'unknown' },
  );
}
