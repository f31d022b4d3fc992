/**
 * The life cycle of one unary gRPC call, whichever server carries it. It collects the
 * request body, enforces the deadline, and produces exactly one reply or error. On the wire, the
 * request is a POST whose body is one length-prefixed message, and the response consists of
 * headers, one message, and trailers with the status.
 */
import type { UserPermissions } from '../../auth/access.js';
import { KvError } from '../../runtime/errors.js';
import {
  callCost,
  estimateCost,
  overloadError,
  tickCostMax,
  type AdmissionWaiter,
} from '../../router/admission/admission-queue.js';
import type { Cohort } from '../../router/admission/concurrency-limit.js';
import type { CallReservation } from '../../router/memory/call-memory.js';
import type { DeadlineWaiter } from '../../router/calls/deadlines.js';
import { Call } from '../../shard/base/call.js';
import { byteLimitError } from './call-status.js';
import { decompress } from './compression.js';
import type { UnaryRow } from './method-table.js';
import { framePrefixBytes, parseUnaryBody, parseTimeoutMs } from '../../wire/grpc-frame.js';
import type { ApiLimits } from '../../config/limits.js';
import type { ThrottledCall, ReplyFlowControl } from './reply-flow.js';
import { uncountedBytesMax, type Evictable, type RequestBudget } from './request-budget.js';
import { adaptErrorToAttempt, type CallAttempt } from './retried-call.js';
import { rpc, rpcsByPath } from '../../wire/rpc.js';
import { toKvError } from '../../wire/status.js';
import { MiB } from '../../runtime/bytes.js';

/** The chunks of a request up to this size are joined in one step, once it is complete. */
const joinedAtEndBytesMax = 16 * MiB;

/**
 * Creates the error for a call whose deadline has passed. The outcome is `unknown` if the write may
 * have been applied.
 */
export function deadlineError(mayHaveApplied: boolean): KvError {
  const outcome = mayHaveApplied ? 'unknown' : 'notApplied';
  const text = mayHaveApplied
    ? 'deadline passed while the request was in flight: it may have been applied; ' +
      'retry with the same session, or read'
    : 'deadline passed before the request was executed';
  return new KvError(text, { code: 'KV_DEADLINE', outcome });
}

/**
 * Converts a client's timeout to an absolute deadline, applying the default and maximum timeouts.
 */
export function computeDeadline(
  timeoutMs: number | undefined,
  now: number,
  limits: ApiLimits,
): number {
  return now + Math.min(timeoutMs ?? limits.timeoutMsDefault, limits.timeoutMsMax);
}

/**
 * Sends the response of a unary call. At most one of these methods is called, and only while the
 * call is still open.
 */
export interface UnaryResponder {
  reply(message: Uint8Array): void;
  sendError(error: KvError): void;
  /**
   * Sends an error once the rest of the request has been discarded. See
   * `RequestBudget.deferRejection`.
   */
  sendErrorAfterRequest(error: KvError): void;
}

/** The properties of a call that are derived from its request headers. */
export interface UnaryCallHeaders extends CallAttempt {
  /** The value of the `grpc-timeout` header. */
  readonly timeout: string | undefined;
  /** The value of the `grpc-encoding` header. */
  readonly encoding?: string | undefined;
  /** When the headers arrived, if that was before `begin`. */
  readonly startedMs?: number;
  /** True if the request has the header that marks it as forwarded by another node. */
  readonly forwarded: boolean;
  /** The caller's permissions, or undefined if the caller is unrestricted. */
  readonly access: UserPermissions | undefined;
  /**
   * Authorizes the caller again, because the body may arrive long after the headers. Throws KvError
   * if access is now denied. It may be undefined for unrestricted callers.
   */
  readonly reauthorize: (() => UserPermissions | undefined) | undefined;
}

/** The RPCs whose replies contain values, and may therefore be large. */
export const largeReplyPaths: ReadonlySet<string> = new Set(
  ['Get', 'Txn', 'Batch', 'ScanPage', 'RangePage', 'ShardView'].map(
    (method) => `/quorate.v1.KV/${method}`,
  ),
);

/** The RPCs that wait for admission. All others, such as lease renewals, are never shed. */
export const admittedPaths: ReadonlySet<string> = new Set(
  [
    rpc.get,
    rpc.put,
    rpc.delete,
    rpc.increment,
    rpc.txn,
    rpc.batch,
    rpc.scanPage,
    rpc.rangePage,
    rpc.countRange,
    rpc.deleteRange,
    rpc.command,
    rpc.grant,
  ].map(({ path }) => path),
);
/**
 * The assumed size of one operation. A batch or transaction is decoded only after its admission, so its
 * cost is estimated from its size.
 */
const bytesPerOperation = 128;

export class UnaryCall
  extends Call
  implements AdmissionWaiter, DeadlineWaiter, ThrottledCall, Evictable
{
  /** The call's position in the `Deadlines.waiters` array. */
  waiterIndex = 0;
  /** True if the call returns values, so that its reply may be large. */
  mayBeLarge = false;
  declare reservation: CallReservation | undefined;
  generation = 0;
  /** The call's cost in the admission queue, or 0 if it does not pass through that. */
  private cost = 0;
  private cohort: Cohort | undefined;
  path = '';
  /** The complete request message, once it has been received. */
  private request: Uint8Array | undefined;
  /** The size of the reply while it is waiting to be sent. */
  private unreadBytes = 0;
  private firstChunk: Buffer | undefined;
  private laterChunks: Buffer[] | undefined;
  /** The buffer for the whole of a large request. `firstChunk` is the part that has been filled. */
  private largeBody: Buffer | undefined;
  private receivedBytes = 0;
  private encoding: string | undefined;
  readonly replyFlow: ReplyFlowControl;
  private readonly requestBudget: RequestBudget;
  private readonly method: UnaryRow;
  private readonly responder: UnaryResponder;

  /** The `flow` parameter applies backpressure to the replies on the call's connection. */
  constructor(
    flow: ReplyFlowControl,
    budget: RequestBudget,
    method: UnaryRow,
    responder: UnaryResponder,
  ) {
    super();
    this.replyFlow = flow;
    this.requestBudget = budget;
    this.method = method;
    this.responder = responder;
  }

  begin(head: UnaryCallHeaders): void {
    const { clock, limits, deadlines } = this.replyFlow.terms;
    this.mayBeLarge = largeReplyPaths.has(head.path);
    this.path = head.path;
    this.previousAttempts = head.previousAttempts;
    this.access = head.access;
    this.reauthorize = head.reauthorize;
    this.forwarded = head.forwarded && head.access === undefined;
    if (this.forwarded) this.replyFlow.isFromNode = true;
    this.encoding = head.encoding;
    try {
      const startedMs = head.startedMs ?? clock.monotonicMs();
      this.deadlineMs = computeDeadline(parseTimeoutMs(head.timeout), startedMs, limits);
    } catch (error) {
      this.rejectEarly(toKvError(error));
      return;
    }
    deadlines.add(this);
  }

  /** Buffers a chunk of the request body. `isLast` means that `onEnd` follows immediately. */
  onData(chunk: Buffer, isLast = false): void {
    if (this.ended) return;
    this.receivedBytes += chunk.length;
    if (this.firstChunk === undefined) this.firstChunk = chunk;
    else this.addLaterChunk(this.firstChunk, chunk);
    if (this.receivedBytes > this.method.messageBytesMax + framePrefixBytes) {
      // Report the size from the length prefix, because the rest of the message has not arrived.
      const prefix = Buffer.concat(
        [this.firstChunk, ...(this.laterChunks ?? [])],
        framePrefixBytes,
      );
      const size = Math.max(prefix.readUInt32BE(1), this.receivedBytes - framePrefixBytes);
      this.rejectEarly(
        byteLimitError('request', size, this.method.messageBytesMax, '--request-bytes-max'),
      );
    } else if (!isLast && this.receivedBytes > uncountedBytesMax)
      this.requestBudget.setHeldBytes(this, this.receivedBytes);
  }

  /** A large request is joined as it arrives, because joining 64 MiB at its end would block the event loop. */
  private addLaterChunk(firstChunk: Buffer, chunk: Buffer): void {
    const { receivedBytes } = this;
    const bodyBytesMax = this.method.messageBytesMax + framePrefixBytes;
    (this.laterChunks ??= []).push(chunk);
    if (receivedBytes <= joinedAtEndBytesMax || receivedBytes > bodyBytesMax) return;
    if (this.largeBody === undefined) {
      // The operating system provides the pages only as they are written.
      this.largeBody = Buffer.allocUnsafeSlow(bodyBytesMax);
      firstChunk.copy(this.largeBody);
    }
    let offset = firstChunk.length;
    for (const each of this.laterChunks) offset += each.copy(this.largeBody, offset);
    this.firstChunk = this.largeBody.subarray(0, offset);
    this.laterChunks = undefined;
  }

  /**
   * Called when the request body is complete. Extracts the message, decompresses it if needed, and
   * starts the call.
   */
  onEnd(): void {
    if (this.ended) return;
    const firstChunk = this.firstChunk ?? Buffer.alloc(0);
    const body =
      this.laterChunks === undefined
        ? firstChunk
        : Buffer.concat([firstChunk, ...this.laterChunks]);
    this.dropChunks();
    try {
      const { bytes, isCompressed } = parseUnaryBody(body);
      if (!isCompressed) this.start(bytes);
      else {
        const { encoding, method } = this;
        decompress({ bytes, encoding, bytesMax: method.messageBytesMax }, (error, message) => {
          if (error !== undefined) this.fail(error);
          else if (!this.ended) this.start(message);
        });
      }
    } catch (error) {
      this.fail(toKvError(error));
    }
  }

  /** Starts the call. grpc-js calls this instead of `onData` and `onEnd`, with the whole message. */
  start(request: Uint8Array): void {
    const remainingMs = this.deadlineMs - this.replyFlow.terms.clock.monotonicMs();
    if (remainingMs <= 0) {
      this.fail(deadlineError(false));
      return;
    }
    try {
      if (this.reauthorize !== undefined) this.access = this.reauthorize();
    } catch (error) {
      this.fail(toKvError(error));
      return;
    }
    // The first node has admitted a forwarded call, and a refused renewal could end a healthy lease.
    if (!this.forwarded && this.path !== rpc.renew.path && this.path !== rpc.keepLock.path)
      this.reservation = this.replyFlow.terms.memory?.reserve(request.length);
    if (this.failIfRefused()) return;
    const { queue } = this.replyFlow;
    if (queue === undefined || this.forwarded || !admittedPaths.has(this.path)) {
      this.request = request;
      this.replyFlow.begin(this);
    } else if (queue.refuses(remainingMs)) this.fail(overloadError);
    else {
      const hasMany = this.path === rpc.batch.path || this.path === rpc.txn.path;
      const operations = hasMany ? Math.ceil(request.length / bytesPerOperation) : 1;
      this.cost = callCost + estimateCost(Math.min(operations, tickCostMax), request.length);
      this.request = request;
      if (queue.request(this, this.cost, this)) this.onAdmitted();
    }
  }

  onAdmitted(): void {
    this.cohort = this.replyFlow.queue?.begin(this.cost);
    this.replyFlow.begin(this);
  }

  /**
   * Invokes the handler. `ReplyFlowControl` calls this once the connection has capacity for the
   * reply.
   */
  run(): void {
    if (this.request === undefined || this.failIfRefused()) return;
    this.method.handle(this.request, this, (error, reply) => {
      if (error !== undefined) this.fail(error);
      else if (reply !== undefined) this.reply(reply);
    });
  }

  private reply(message: Uint8Array): void {
    // Only the reply to a read may be dropped, because the client can ask for it again.
    if (this.mayBeLarge && (this.path === rpc.get.path || this.path === rpc.scanPage.path)) {
      this.reservation?.grow(message.length);
      if (this.failIfRefused()) return;
    }
    if (this.markEnded(message.length)) this.responder.reply(message);
  }

  private failIfRefused(): boolean {
    if (this.reservation?.isRefused !== true) return false;
    this.fail(this.reservation.createError());
    return true;
  }

  /** Called by the deadline timer when the call's deadline has passed. */
  expire(): void {
    this.fail(deadlineError(this.mayHaveApplied));
  }

  fail(error: KvError): void {
    if (this.markEnded()) this.responder.sendError(adaptErrorToAttempt(error, this));
  }

  /**
   * Ends the call before its deadline, so that its client tries another node. The outcome of a write
   * is unknown, because its handler may still be at work.
   */
  abandon(message: string): void {
    const { mayWrite = false, isIdempotent = false } = rpcsByPath.get(this.path) ?? {};
    const outcome = mayWrite || this.mayHaveApplied ? 'unknown' : 'notApplied';
    const code = outcome === 'unknown' && !isIdempotent ? 'KV_UNKNOWN_OUTCOME' : 'KV_UNAVAILABLE';
    this.fail(new KvError(message, { code, outcome }));
  }

  evict(error: KvError): void {
    this.fail(error);
  }

  private rejectEarly(error: KvError): void {
    if (this.markEnded()) this.responder.sendErrorAfterRequest(adaptErrorToAttempt(error, this));
  }

  private dropChunks(): void {
    if (this.receivedBytes > uncountedBytesMax) this.requestBudget.release(this);
    this.receivedBytes = 0;
    this.firstChunk = undefined;
    this.laterChunks = undefined;
    this.largeBody = undefined;
  }

  /**
   * Called when the call's stream closes, either because the reply was sent or because the client
   * is gone.
   */
  close(): void {
    this.markEnded();
    this.replyFlow.releaseBytes(this.unreadBytes);
    this.unreadBytes = 0;
  }

  /**
   * Ends the call and releases its resources. Returns false if the call had already ended.
   * `replyBytes` is the size of its reply, if any.
   */
  private markEnded(replyBytes?: number): boolean {
    if (this.ended) return false;
    this.end();
    this.dropChunks();
    this.replyFlow.terms.deadlines.remove(this);
    this.unreadBytes = replyBytes ?? 0;
    const { queue } = this.replyFlow;
    if (this.request !== undefined && queue?.remove(this) !== true) {
      queue?.end(this.cohort, this.cost);
      this.replyFlow.end(this, replyBytes);
    }
    // The call lives on until the client has read the reply, and must not keep its request that long.
    this.request = undefined;
    this.reservation?.release();
    return true;
  }
}
