/**
 * Serves one Pipeline RPC directly on an HTTP/2 stream of `LeanListener`. Errors produce the same
 * gRPC statuses as with grpc-js.
 */
import { status as statusCodes } from '@grpc/grpc-js';
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import type { UserPermissions } from '../../auth/access.js';
import { KiB } from '../../bytes.js';
import { KvError, messageOf } from '../../errors.js';
import { UnreadReplies } from '../../router/call-memory.js';
import type { DeadlineWaiter } from '../../router/deadlines.js';
import type { RpcEnvironment } from '../../router/unary.js';
import { decodeBatch, encodeBatchReply } from '../../wire/exact-ids.js';
import { frameMessage } from '../../wire/grpc-frame.js';
import { toKvError } from '../../wire/status.js';
import { ErrorCode } from '../http2/frames.js';
import { encodeHeaderBlock } from '../http2/hpack-encoder.js';
import type { ServerStream, StreamConsumer } from '../http2/server-stream.js';
import { acceptedEncodings } from './compression.js';
import { MessageQueue } from './lean/message-queue.js';
import { asPipelineError, type Evictable, type RequestBudget } from './request-budget.js';
import {
  getMessageBytesMax,
  slowClientError,
  unreadMsMax,
  type PipelineSink,
  type StreamMethods,
} from './stream-methods.js';
import { replyContentType, buildStatusTrailers } from './unary-call.js';

const responseHeaders = [
  [':status', '200'],
  ['content-type', replyContentType],
  ['grpc-accept-encoding', acceptedEncodings],
] as const;

/**
 * `send` applies backpressure when at least this many replies are queued (the same number as in
 * grpc-js) and their total size exceeds `queuedBytesMax`. While the node's memory is contended, the
 * size alone decides.
 */
const queuedRepliesMax = 16;
const queuedBytesMax = 32 * KiB;
/**
 * The request loop yields to the event loop after this many batches. Rejected batches complete
 * without I/O, and could otherwise starve other work.
 */
const batchesPerTick = 256;

export interface PipelineStreamOptions {
  readonly stream: ServerStream;
  /** The limits and services that all RPCs share. */
  readonly terms: RpcEnvironment;
  readonly budget: RequestBudget;
  /** Returns the caller's current permissions, or undefined if the caller is unrestricted. */
  readonly access: () => UserPermissions | undefined;
  /** Called once when the call ends, with the name of its gRPC status. */
  readonly recordStatus: (code: string) => void;
}

export class PipelineStream implements StreamConsumer, PipelineSink, Evictable {
  ended = false;
  readonly access: PipelineSink['access'];
  private readonly options: PipelineStreamOptions;
  private readonly queue = new MessageQueue();
  /** The queued request bytes that have not been returned to the stream's flow-control window. */
  private heldBytes = 0;
  private isRequestComplete = false;
  /** The total size of the replies sent so far. */
  private replyBytes = 0;
  private readTimeout: DeadlineWaiter | undefined;
  private wakeRequestLoop: (() => void) | undefined;
  /**
   * While backpressure applies, a promise that resolves once the client has read enough replies.
   */
  private drained: Promise<void> | undefined;
  private resolveDrained: (() => void) | undefined;
  private readonly unread: UnreadReplies;

  constructor(options: PipelineStreamOptions) {
    this.options = options;
    this.access = options.access;
    const { stream, terms } = options;
    this.unread = new UnreadReplies(terms.memory, {
      flushedBytes: () => this.replyBytes - stream.bodyBytes,
      // A status would queue behind the unread replies, and only a reset frees their memory.
      disconnect: () => {
        stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
        this.onAborted();
      },
    });
    stream.onDrain = () => {
      this.unread.set(0);
      this.endBackpressure();
    };
  }

  /** Runs the Pipeline handler. Never rejects, because any error becomes the call's gRPC status. */
  async serve(method: StreamMethods['pipeline']): Promise<void> {
    try {
      await method(this.readBatches(), this);
      this.finish({ 'grpc-status': String(statusCodes.OK) });
    } catch (error) {
      this.finish(buildStatusTrailers(toKvError(error)));
    }
  }

  onData(bytes: Buffer): void {
    if (this.ended) return;
    this.queue.push(bytes);
    this.heldBytes += bytes.length;
    this.options.budget.setHeldBytes(this, this.queue.bytes);
    this.wakeRequestLoop?.();
  }

  onEnd(): void {
    this.isRequestComplete = true;
    this.wakeRequestLoop?.();
  }

  onAborted(): void {
    this.unread.set(0);
    this.markEnded(statusCodes.CANCELLED);
  }

  evict(error: KvError): void {
    this.finish(buildStatusTrailers(asPipelineError(error)));
  }

  send(reply: BatchReply): Promise<void> {
    const { stream, terms } = this.options;
    if (this.ended) return Promise.resolve();
    if (this.replyBytes === 0) stream.sendHeaders(encodeHeaderBlock(responseHeaders));
    const framed = frameMessage(encodeBatchReply(reply));
    this.replyBytes += framed.length;
    stream.sendBody(framed);
    if (stream.bodyBytes > queuedBytesMax) {
      this.unread.set(stream.bodyBytes);
      if (stream.body.length >= queuedRepliesMax || terms.memory?.isContended === true)
        this.drained ??= this.waitForClientToRead();
    }
    return this.drained ?? Promise.resolve();
  }

  private async *readBatches(): AsyncGenerator<BatchRequest> {
    const { queue } = this;
    const { limits, clock } = this.options.terms;
    const bytesMax = getMessageBytesMax(limits);
    // Check the queue and the call's state again after every wait, because either may have changed.
    for (let count = 1; !this.ended; count++) {
      if (queue.nextMessageBytes > bytesMax) {
        this.finish(buildTooLargeTrailers(queue.nextMessageBytes, bytesMax));
        return;
      }
      const message = queue.takeMessage();
      if (message !== undefined) this.options.budget.setHeldBytes(this, queue.bytes);
      // While the next message is incomplete, reopen the whole window, because that message may be
      // larger than the window.
      this.releaseWindowDownTo(message === undefined ? 0 : queue.bytes);
      if (message !== undefined) yield parseBatch(message);
      else if (this.isRequestComplete) return;
      else await new Promise<void>((resolve) => (this.wakeRequestLoop = resolve));
      if (count % batchesPerTick === 0)
        await new Promise<void>((resolve) => {
          clock.atEndOfTick(resolve);
        });
    }
  }

  /** Returns bytes to the flow-control window until at most `bytes` remain withheld. */
  private releaseWindowDownTo(bytes: number): void {
    if (this.heldBytes <= bytes) return;
    this.options.stream.markConsumed(this.heldBytes - bytes);
    this.heldBytes = bytes;
  }

  private waitForClientToRead(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.startReadTimeout(reject);
      this.resolveDrained = resolve;
    });
  }

  private endBackpressure(): void {
    if (this.drained === undefined) return;
    if (this.readTimeout !== undefined) this.options.terms.deadlines.remove(this.readTimeout);
    this.drained = undefined;
    this.resolveDrained?.();
  }

  /**
   * Calls `fail` if the client reads nothing for a full timeout. A slow client that keeps reading
   * is not cut off.
   */
  private startReadTimeout(fail: (error: Error) => void): void {
    const { stream, terms } = this.options;
    const taken = this.replyBytes - stream.bodyBytes;
    this.readTimeout = {
      deadlineMs: terms.clock.monotonicMs() + unreadMsMax,
      expire: () => {
        if (this.replyBytes - stream.bodyBytes > taken) this.startReadTimeout(fail);
        else fail(slowClientError(unreadMsMax));
      },
    };
    terms.deadlines.add(this.readTimeout);
  }

  private finish(status: Readonly<Record<string, string>>): void {
    if (!this.markEnded(Number(status['grpc-status']))) return;
    const fields = Object.entries(status);
    this.options.stream.end(
      encodeHeaderBlock(this.replyBytes > 0 ? fields : [...responseHeaders, ...fields]),
    );
  }

  /**
   * Ends the call and wakes everything that waits on it. Returns false if the call had already
   * ended.
   */
  private markEnded(code: number): boolean {
    if (this.ended) return false;
    this.ended = true;
    this.options.recordStatus(statusCodes[code] ?? 'UNKNOWN');
    this.queue.clear();
    this.options.budget.release(this);
    this.endBackpressure();
    this.wakeRequestLoop?.();
    return true;
  }
}

function parseBatch(message: Buffer): BatchRequest {
  try {
    return decodeBatch(message);
  } catch (cause) {
    throw new KvError(`a batch is malformed protobuf: ${messageOf(cause)}`, {
      code: 'KV_INTERNAL',
      outcome: 'unknown',
      cause,
    });
  }
}

/**
 * Builds the status for an oversized batch. It has no error details, because the outcome
 * `notApplied` would not be true of the stream's other batches.
 */
function buildTooLargeTrailers(bytes: number, bytesMax: number): Readonly<Record<string, string>> {
  return {
    'grpc-status': String(statusCodes.RESOURCE_EXHAUSTED),
    'grpc-message': `a batch is ${bytes} bytes, the limit is ${bytesMax}: send smaller batches`,
  };
}
