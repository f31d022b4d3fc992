/** Carries a unary call on a stream of the lean listener. */
import { copyBytes, KiB, MiB } from '../../../runtime/bytes.js';
import { isRedirect, overloadedError, type KvError } from '../../../runtime/errors.js';
import { overloadError } from '../../../router/admission/admission-queue.js';
import { frameMessage, encodeFramePrefix } from '../../../wire/grpc-frame.js';
import { toGrpcStatusName, toStatusTrailers } from '../../../wire/status.js';
import type { ServerStream, StreamConsumer } from '../../http2/server-stream.js';
import type { UnaryRow } from '../method-table.js';
import type { ReplyFlowControl } from '../reply-flow.js';
import type { RequestBudget } from '../request-budget.js';
import { UnaryCall, type UnaryResponder } from '../unary-call.js';
import { overloadResponse } from './early-refusal.js';
import type { FragmentBudget } from './fragment-budget.js';
import { encodeTrailersOnlyResponse, okHeaders, okTrailers } from './header-blocks.js';
import { recordValueBytesMax } from '../../../config/limits.js';

/** A request gets a wider flow-control window once this much of it has arrived. */
const largeRequestBytes = 256 * KiB;
/**
 * The bytes added to a large request's flow-control window. This costs no extra memory, because a unary
 * call never applies backpressure.
 */
const extraWindowBytes = 15 * MiB;

interface UnaryStreamOptions {
  readonly stream: ServerStream;
  /** Delays calls while the client has too many unread replies. */
  readonly flow: ReplyFlowControl;
  readonly budget: RequestBudget;
  readonly method: UnaryRow;
  /** Limits the memory that tiny DATA frames use on this connection. */
  readonly fragments: FragmentBudget;
  /** Reports the name of the call's final gRPC status to the metrics. */
  readonly recordStatus: (code: string, isRedirected?: boolean) => void;
}

export class UnaryStream implements StreamConsumer, UnaryResponder {
  readonly call: UnaryCall;
  private readonly stream: ServerStream;
  private readonly fragmentBudget: FragmentBudget;
  private readonly recordStatus: (code: string, isRedirected?: boolean) => void;
  /** The cost that this call has charged to the connection's fragment budget. */
  private chargedFragmentBytes = 0;
  private receivedBytes = 0;
  private readonly requestBudget: RequestBudget;
  /** Sends a rejection that was deferred until the end of the request. */
  private sendRejection: (() => void) | undefined;

  constructor({ stream, flow, budget, method, fragments, recordStatus }: UnaryStreamOptions) {
    this.stream = stream;
    this.fragmentBudget = fragments;
    this.recordStatus = recordStatus;
    this.requestBudget = budget;
    this.call = new UnaryCall(flow, budget, method, this);
  }

  onData(bytes: Buffer): void {
    this.stream.markConsumed(bytes.length);
    if (this.call.ended) return;
    const wasSmall = this.receivedBytes < largeRequestBytes;
    this.receivedBytes += bytes.length;
    if (wasSmall && this.receivedBytes >= largeRequestBytes)
      this.stream.widenWindow(extraWindowBytes);
    this.chargedFragmentBytes += this.fragmentBudget.charge(bytes.length);
    const isLast = this.stream.remoteEnded;
    if (this.fragmentBudget.isExceeded) this.call.fail(fragmentLimitError(this.fragmentBudget));
    else this.call.onData(isLast ? bytes : copyBytes(bytes), isLast);
  }

  onEnd(): void {
    this.releaseFragmentBudget();
    this.sendRejection?.();
    this.call.onEnd();
  }

  onAborted(): void {
    if (!this.call.ended) this.recordStatus('CANCELLED');
    this.sendRejection?.();
    this.releaseFragmentBudget();
    this.call.close();
  }

  onResponseSent(): void {
    this.call.close();
  }

  reply(message: Uint8Array): void {
    this.recordStatus('OK');
    this.stream.sendHeaders(okHeaders);
    if (message.length <= recordValueBytesMax) this.stream.sendBody(frameMessage(message));
    else
      for (const part of [encodeFramePrefix(message.length), message]) this.stream.sendBody(part);
    this.stream.end(okTrailers);
  }

  sendError(error: KvError): void {
    this.recordStatus(toGrpcStatusName(error), isRedirect(error.code, error.fields));
    this.releaseFragmentBudget();
    this.stream.end(
      error === overloadError
        ? overloadResponse
        : encodeTrailersOnlyResponse(toStatusTrailers(error)),
    );
  }

  sendErrorAfterRequest(error: KvError): void {
    this.releaseFragmentBudget();
    this.sendRejection = this.requestBudget.deferRejection(() => {
      this.sendError(error);
    });
  }

  private releaseFragmentBudget(): void {
    this.fragmentBudget.release(this.chargedFragmentBytes);
    this.chargedFragmentBytes = 0;
  }
}

function fragmentLimitError({ bytes: size, bytesMax: limit }: FragmentBudget): KvError {
  return overloadedError(
    `tiny frames of unfinished requests hold ${size} bytes on this connection, the limit is ${limit}: send larger frames`,
    { limit, size },
  );
}
