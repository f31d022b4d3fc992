/**
 * Enforces size and time limits on a request that grpc-js receives, which by itself would buffer
 * messages without a deadline or memory budget. Both listeners pass each chunk through this guard
 * first.
 */
import { KiB } from '../../../runtime/bytes.js';
import { notAppliedError, type KvError } from '../../../runtime/errors.js';
import { isPublicRpc } from '../../../router/admission/rpc-permissions.js';
import { framePrefixBytes, parseTimeoutMs } from '../../../wire/grpc-frame.js';
import { byteLimitError, toRejectionStatus, type CallStatus } from '../call-status.js';
import type { ListenerOptions } from '../listener.js';
import type { MethodRow } from '../method-table.js';
import type { Evictable } from '../request-budget.js';
import { adaptErrorToAttempt, type CallAttempt } from '../retried-call.js';
import { computeDeadline, deadlineError } from '../unary-call.js';
import type { AdmittedCall } from './handlers.js';

/**
 * The size limit of one message in a public call. Public calls are health and reflection, which
 * need no authentication.
 */
export const publicMessageBytesMax = 4 * KiB;
/**
 * The limit on the total request size of a public call. Each message and each frame is charged an
 * extra `overheadBytes`.
 */
const publicCallBytesMax = 64 * KiB;
const overheadBytes = 128;
/** An RPC that needs no login must send its next message, or end, within this time. */
export const publicRequestTimeoutMs = 10_000;

export class RequestGuard implements Evictable {
  /**
   * True for health and reflection calls, whose requests are small enough to accept without
   * backpressure.
   */
  readonly isPublic: boolean;
  deadlineMs = 0;
  private readonly options: ListenerOptions;
  private readonly call: CallAttempt;
  private readonly method: MethodRow | undefined;
  private readonly rejectCall: (status: CallStatus) => void;
  private isClosed = false;
  private requestBytes = 0;
  /** The bytes of the current message received so far, including its length prefix. */
  private messageBytes = 0;
  /** The length of the current message, as given in its prefix. */
  private announcedLength = 0;

  /**
   * The `reject` callback must end the gRPC call. It is invoked at most once, and never from this
   * constructor.
   */
  constructor(options: ListenerOptions, call: AdmittedCall, reject: (status: CallStatus) => void) {
    const { path, isAnonymous, isFirstHealthWatch = false, timeout, startedMs } = call;
    this.options = options;
    this.call = call;
    this.method = options.methods.get(path);
    this.rejectCall = reject;
    this.isPublic = isPublicRpc(path);
    // A call enforces its deadline only once its handler runs, which needs the complete request.
    const timeoutMs = parseTimeoutMs(timeout);
    if (this.isPublic) this.renewDeadline();
    else if (this.method?.kind === 'unary')
      this.setDeadline(computeDeadline(timeoutMs, startedMs, options.terms.limits));
    else if (this.method?.kind === 'serverStream' && timeoutMs !== undefined)
      this.setDeadline(startedMs + timeoutMs);
    if (isAnonymous && !isFirstHealthWatch) options.requestBudget.addAnonymous(this);
  }

  /**
   * Accounts for a chunk of the request. Returns false if the call has ended, in which case the
   * chunk must be dropped.
   */
  admitChunk(chunk: Buffer): boolean {
    if (this.isClosed) return false;
    const messages = this.countMessages(chunk);
    this.requestBytes += chunk.length;
    if (this.isPublic) this.chargePublicCall(messages);
    else this.chargeBudget();
    return !this.isClosed;
  }

  private chargeBudget(): void {
    const { method, announcedLength } = this;
    // grpc-js would reject a large message too, but without the error details that clients read.
    const hasPrefix = this.messageBytes >= framePrefixBytes;
    const size = Math.max(hasPrefix ? announcedLength : 0, this.requestBytes - framePrefixBytes);
    if (method?.kind === 'unary' && size > method.messageBytesMax) {
      this.evict(byteLimitError('request', size, method.messageBytesMax, '--request-bytes-max'));
      return;
    }
    // A bidirectional stream counts only with its incomplete message. Other calls count in full,
    // because grpc-js buffers the whole request until it ends.
    const heldBytes = method?.kind === 'bidi' ? this.messageBytes : this.requestBytes;
    this.options.requestBudget.setHeldBytes(this, heldBytes);
  }

  private chargePublicCall(messages: number): void {
    this.requestBytes += (messages + 1) * overheadBytes;
    if (this.requestBytes > publicCallBytesMax)
      this.evict(byteLimitError('the request of this call', this.requestBytes, publicCallBytesMax));
    else if (messages > 0) this.renewDeadline();
  }

  /**
   * Called when the request is complete. Returns false if the call has already ended, in which case
   * grpc-js must not execute it.
   */
  end(): boolean {
    this.options.terms.deadlines.remove(this);
    this.options.requestBudget.release(this);
    return !this.isClosed;
  }

  /** Releases the call's budget and deadline. Called when its stream closes. */
  close(): void {
    this.isClosed = true;
    this.end();
    this.options.requestBudget.removeAnonymous(this);
  }

  evict(error: KvError): void {
    this.close();
    this.rejectCall(toRejectionStatus(this.call.path, adaptErrorToAttempt(error, this.call)));
  }

  expire(): void {
    const text = `the request brought no message and no end for ${publicRequestTimeoutMs} ms`;
    this.evict(this.isPublic ? notAppliedError('KV_DEADLINE', text) : deadlineError(false));
  }

  private renewDeadline(): void {
    this.setDeadline(this.options.terms.clock.monotonicMs() + publicRequestTimeoutMs);
  }

  private setDeadline(deadlineMs: number): void {
    this.deadlineMs = deadlineMs;
    this.options.terms.deadlines.add(this);
  }

  /**
   * Tracks the gRPC length prefixes through a chunk, and returns the number of messages that end in
   * it.
   */
  private countMessages(chunk: Buffer): number {
    let messages = 0;
    for (let at = 0; at < chunk.length;) {
      const isPrefix = this.messageBytes < framePrefixBytes;
      // Skip the first prefix byte, which is the compression flag. The other four are the length.
      if (isPrefix && this.messageBytes > 0)
        this.announcedLength = this.announcedLength * 256 + chunk.readUInt8(at);
      const missing = framePrefixBytes + this.announcedLength - this.messageBytes;
      const taken = isPrefix ? 1 : Math.min(missing, chunk.length - at);
      at += taken;
      this.messageBytes += taken;
      if (taken < missing) continue;
      messages += 1;
      this.messageBytes = 0;
      this.announcedLength = 0;
    }
    return messages;
  }
}
