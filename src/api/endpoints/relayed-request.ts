/**
 * Limits the request of a call that is passed on to grpc-js, which would collect messages without a deadline or a
 * budget. Both endpoints show it each piece before they pass it on.
 */
import { KiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { isPublicRpc } from '../../router/rpc-permissions.js';
import type { RpcEnvironment } from '../../router/unary.js';
import { framePrefixBytes } from '../../wire/grpc-frame.js';
import { rpc } from '../../wire/rpc.js';
import { asPipelineError, type Evictable, type RequestBudget } from './request-budget.js';
import { tooLarge } from './unary-call.js';

/** The limit of one message of an open call (health and reflection, which need no login). */
export const openMessageBytesMax = 4 * KiB;
/** The limit of all messages of an open call. Each message and each frame counts `overheadBytes` more. */
const openCallBytesMax = 64 * KiB;
const overheadBytes = 128;
/** An open call must bring its next message, or the end of its request, within this time, ms. */
export const openRequestMsMax = 10_000;

export interface RelayedRequestOptions {
  readonly terms: RpcEnvironment;
  readonly budget: RequestBudget;
  readonly path: string;
  /** The cluster requires a login, and the caller has none. */
  readonly isAnonymous: boolean;
}

export class RelayedRequest implements Evictable {
  /** The request is so small that it can be passed on without backpressure. */
  readonly isOpen: boolean;
  deadlineMs = 0;
  private readonly options: RelayedRequestOptions;
  private readonly refuse: (error: KvError) => void;
  private isClosed = false;
  private bytes = 0;
  /** Bytes of the current message so far, with its prefix, and the length that the prefix announces. */
  private messageBytes = 0;
  private announced = 0;

  /** `refuse` ends the call. It is called at most once, and not by the constructor. */
  constructor(options: RelayedRequestOptions, refuse: (error: KvError) => void) {
    this.options = options;
    this.refuse = refuse;
    this.isOpen = isPublicRpc(options.path);
    if (this.isOpen) this.renewDeadline();
    if (options.isAnonymous) options.budget.addAnonymous(this);
  }

  /** Returns false if the call has ended, and the piece must be dropped. */
  admit(piece: Buffer): boolean {
    if (this.isClosed) return false;
    const messages = this.countMessages(piece);
    this.bytes += piece.length;
    if (!this.isOpen) {
      // grpc-js keeps the one message of every other call until the request ends.
      this.options.budget.hold(this, this.isPipeline ? this.messageBytes : this.bytes);
      return !this.isClosed;
    }
    this.bytes += (messages + 1) * overheadBytes;
    if (this.bytes > openCallBytesMax)
      this.evict(tooLarge('the request of this call', this.bytes, openCallBytesMax));
    else if (messages > 0) this.renewDeadline();
    return !this.isClosed;
  }

  /** The request is whole. Returns false if the call has ended, and grpc-js must not carry it out. */
  end(): boolean {
    this.options.terms.deadlines.remove(this);
    this.options.budget.release(this);
    return !this.isClosed;
  }

  /** The stream is closed. */
  close(): void {
    this.isClosed = true;
    this.end();
    this.options.budget.removeAnonymous(this);
  }

  evict(error: KvError): void {
    this.close();
    this.refuse(this.isPipeline ? asPipelineError(error) : error);
  }

  expire(): void {
    const text = `the request brought no message and no end for ${openRequestMsMax} ms`;
    this.evict(new KvError(text, { code: 'KV_DEADLINE', outcome: 'notApplied' }));
  }

  private get isPipeline(): boolean {
    return this.options.path === rpc.pipeline.path;
  }

  private renewDeadline(): void {
    const { clock, deadlines } = this.options.terms;
    this.deadlineMs = clock.monotonicMs() + openRequestMsMax;
    deadlines.add(this);
  }

  /** Follows the length prefixes through a piece. Returns how many messages end in it. */
  private countMessages(piece: Buffer): number {
    let messages = 0;
    for (let at = 0; at < piece.length;) {
      const isPrefix = this.messageBytes < framePrefixBytes;
      // The first byte of a prefix is the flag for compression.
      if (isPrefix && this.messageBytes > 0)
        this.announced = this.announced * 256 + piece.readUInt8(at);
      const missing = framePrefixBytes + this.announced - this.messageBytes;
      const taken = isPrefix ? 1 : Math.min(missing, piece.length - at);
      at += taken;
      this.messageBytes += taken;
      if (taken < missing) continue;
      messages += 1;
      this.messageBytes = 0;
      this.announced = 0;
    }
    return messages;
  }
}
