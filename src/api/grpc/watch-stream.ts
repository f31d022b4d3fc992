/**
 * Serves one KV.Watch RPC directly on an HTTP/2 stream of `LeanListener`. A stream that is relayed to
 * grpc-js needs several times the memory, and would buffer a megabyte for a client that never reads.
 */
import type { UserPermissions } from '../../auth/access.js';
import { ByteWriter, copyIfShared, KiB } from '../../bytes.js';
import { invalid, KvError, messageOf } from '../../errors.js';
import type { KeyWatchRequest } from '../../../proto/messages.js';
import { frameWatchReply } from '../../watch/key-events.js';
import type { Watch, WatchReply, WatchSink } from '../../watch/watch-types.js';
import type { DeadlineWaiter } from '../../router/deadlines.js';
import type { RpcEnvironment } from '../../router/unary.js';
import { parseTimeoutMs, parseUnaryBody } from '../../wire/grpc-frame.js';
import { rpc } from '../../wire/rpc.js';
import { toGrpcStatusName, toKvError } from '../../wire/status.js';
import { ErrorCode } from '../http2/frames.js';
import { encodeHeaderBlock } from '../http2/hpack-encoder.js';
import type { ServerStream, StreamConsumer } from '../http2/server-stream.js';
import type { Evictable, RequestBudget } from './request-budget.js';
import type { StreamMethods } from './stream-methods.js';
import { buildStatusTrailers, replyContentType, tooLargeError } from './unary-call.js';

const responseFields = [
  [':status', '200'],
  ['content-type', replyContentType],
] as const;
const responseHeaders = encodeHeaderBlock(responseFields);

/** The watch pauses above this many unsent bytes. It is the mark at which a stream reports a drain. */
const queuedBytesMax = 16 * KiB;

/** After its watch has ended, a client has this long to read the remaining replies and the status. */
const unreadGraceMs = 5000;

export interface WatchStreamOptions {
  readonly stream: ServerStream;
  readonly budget: RequestBudget;
  readonly terms: RpcEnvironment;
  /** The `grpc-timeout` header. Unlike that of a unary call, it has no default and no maximum. */
  readonly timeout: string | undefined;
  readonly open: StreamMethods['watchKeys'];
  readonly access: () => UserPermissions | undefined;
  /** Called once when the call ends, with the name of its gRPC status. */
  readonly recordStatus: (code: string) => void;
}

export class WatchStream implements StreamConsumer, WatchSink, Evictable, DeadlineWaiter {
  deadlineMs = Infinity;
  readonly access: () => UserPermissions | undefined;
  private readonly options: WatchStreamOptions;
  private request = new ByteWriter();
  private watch: Watch | undefined;
  private hasSentHeaders = false;
  private ended = false;

  constructor(options: WatchStreamOptions) {
    this.options = options;
    this.access = options.access;
  }

  onData(bytes: Buffer): void {
    const { stream, budget, terms } = this.options;
    const { requestBytesMax } = terms.limits;
    stream.markConsumed(bytes.length);
    if (this.ended) return;
    this.request.raw(bytes);
    const { size } = this.request;
    if (size > requestBytesMax)
      this.end(tooLargeError('the request', size, requestBytesMax, '--request-bytes-max'));
    else budget.setHeldBytes(this, size);
  }

  onEnd(): void {
    if (this.ended) return;
    const { stream, open, terms, timeout } = this.options;
    try {
      this.deadlineMs = terms.clock.monotonicMs() + (parseTimeoutMs(timeout) ?? Infinity);
      if (timeout !== undefined) terms.deadlines.add(this);
      const watch = open(decodeRequest(this.takeRequest()), this);
      this.watch = watch;
      stream.onDrain = () => {
        watch.resume();
      };
    } catch (error) {
      this.end(toKvError(error));
    }
  }

  onAborted(): void {
    this.markEnded('CANCELLED');
  }

  expire(): void {
    if (this.ended) {
      this.options.stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
      return;
    }
    const message = 'the deadline of the watch has passed: resume it from its last token';
    this.end(new KvError(message, { code: 'KV_DEADLINE', outcome: 'notApplied' }));
  }

  evict(error: KvError): void {
    this.end(error);
  }

  send(reply: WatchReply): boolean {
    const { stream } = this.options;
    if (!this.hasSentHeaders) stream.sendHeaders(responseHeaders);
    this.hasSentHeaders = true;
    stream.endsByReset = true;
    // A chunk that has to wait must not keep a buffer of Node's pool alive.
    const mayWait = stream.bodyBytes > 0;
    for (const chunk of frameWatchReply(reply))
      stream.sendBody(mayWait ? copyIfShared(chunk) : chunk);
    return stream.bodyBytes <= queuedBytesMax;
  }

  end(error: KvError): void {
    const { stream, terms } = this.options;
    if (!this.markEnded(toGrpcStatusName(error.code))) return;
    const status = Object.entries(buildStatusTrailers(error));
    stream.end(encodeHeaderBlock(this.hasSentHeaders ? status : [...responseFields, ...status]));
    if (stream.bodyBytes <= queuedBytesMax) return;
    // The status queues behind the unread replies, and only a reset frees their memory.
    if (error.code === 'KV_SLOW_CLIENT') stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
    else {
      this.deadlineMs = terms.clock.monotonicMs() + unreadGraceMs;
      terms.deadlines.add(this);
    }
  }

  private takeRequest(): Buffer {
    const body = this.request.view();
    this.request = new ByteWriter();
    this.options.budget.release(this);
    return body;
  }

  private markEnded(status: string): boolean {
    if (this.ended) return false;
    this.ended = true;
    this.takeRequest();
    this.options.terms.deadlines.remove(this);
    this.watch?.cancel();
    this.options.recordStatus(status);
    return true;
  }
}

function decodeRequest(body: Buffer): KeyWatchRequest {
  const { bytes, isCompressed } = parseUnaryBody(body);
  if (isCompressed)
    throw invalid('the request is compressed, but grpc-encoding names no algorithm');
  try {
    return rpc.watch.request.decode(bytes);
  } catch (error) {
    throw invalid(`malformed protobuf: ${messageOf(error)}`);
  }
}
