/**
 * Enforces size and time limits on a request that is relayed to grpc-js, which by itself would
 * buffer messages without a deadline or memory budget. Both listeners pass each chunk through this
 * guard before relaying it.
 */
import { KiB } from '../../../bytes.js';
import { KvError } from '../../../errors.js';
import { isPublicRpc } from '../../../router/rpc-permissions.js';
import type { RpcEnvironment } from '../../../router/unary.js';
import { framePrefixBytes } from '../../../wire/grpc-frame.js';
import { rpc } from '../../../wire/rpc.js';
import { asPipelineError, type Evictable, type RequestBudget } from '../request-budget.js';
import { tooLargeError } from '../unary-call.js';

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

export interface RelayedRequestOptions {
  /** The limits and services that all RPCs share. */
  readonly terms: RpcEnvironment;
  readonly budget: RequestBudget;
  /** The gRPC method path. */
  readonly path: string;
  /** True if the cluster requires authentication and the caller has not authenticated. */
  readonly isAnonymous: boolean;
}

export class RelayedRequest implements Evictable {
  /**
   * True for health and reflection calls, whose requests are small enough to relay without
   * backpressure.
   */
  readonly isPublic: boolean;
  deadlineMs = 0;
  private readonly options: RelayedRequestOptions;
  private readonly rejectCall: (error: KvError) => void;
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
  constructor(options: RelayedRequestOptions, reject: (error: KvError) => void) {
    this.options = options;
    this.rejectCall = reject;
    this.isPublic = isPublicRpc(options.path);
    if (this.isPublic) this.renewDeadline();
    if (options.isAnonymous) options.budget.addAnonymous(this);
  }

  /**
   * Accounts for a chunk of the request. Returns false if the call has ended, in which case the
   * chunk must be dropped.
   */
  admitChunk(chunk: Buffer): boolean {
    if (this.isClosed) return false;
    const messages = this.countMessages(chunk);
    this.requestBytes += chunk.length;
    if (!this.isPublic) {
      // A Pipeline stream counts against the memory budget only with its incomplete message. Other
      // calls count in full, because grpc-js buffers the whole request until it ends.
      this.options.budget.setHeldBytes(
        this,
        this.isPipeline ? this.messageBytes : this.requestBytes,
      );
      return !this.isClosed;
    }
    this.requestBytes += (messages + 1) * overheadBytes;
    if (this.requestBytes > publicCallBytesMax)
      this.evict(tooLargeError('the request of this call', this.requestBytes, publicCallBytesMax));
    else if (messages > 0) this.renewDeadline();
    return !this.isClosed;
  }

  /**
   * Called when the request is complete. Returns false if the call has already ended, in which case
   * grpc-js must not execute it.
   */
  end(): boolean {
    this.options.terms.deadlines.remove(this);
    this.options.budget.release(this);
    return !this.isClosed;
  }

  /** Releases the call's budget and deadline. Called when its stream closes. */
  close(): void {
    this.isClosed = true;
    this.end();
    this.options.budget.removeAnonymous(this);
  }

  evict(error: KvError): void {
    this.close();
    this.rejectCall(this.isPipeline ? asPipelineError(error) : error);
  }

  expire(): void {
    const text = `the request brought no message and no end for ${publicRequestTimeoutMs} ms`;
    this.evict(new KvError(text, { code: 'KV_DEADLINE', outcome: 'notApplied' }));
  }

  private get isPipeline(): boolean {
    return this.options.path === rpc.pipeline.path;
  }

  private renewDeadline(): void {
    const { clock, deadlines } = this.options.terms;
    this.deadlineMs = clock.monotonicMs() + publicRequestTimeoutMs;
    deadlines.add(this);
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
