/**
 * Carries a streaming call on a stream of the lean listener. It splits the request into messages,
 * decompresses them, and frames the replies.
 */
import { status as statusCodes } from '@grpc/grpc-js';
import { copyBytes, copyIfShared, KiB, MiB } from '../../../runtime/bytes.js';
import { recordValueBytesMax } from '../../../config/limits.js';
import type { KvError } from '../../../runtime/errors.js';
import { nextTick } from '../../../runtime/waits.js';
import { framePrefixBytes, parseUnaryBody } from '../../../wire/grpc-frame.js';
import { ErrorCode } from '../../http2/frames.js';
import type { ServerStream, StreamConsumer } from '../../http2/server-stream.js';
import { byteLimitError, toRejectionStatus, type CallStatus } from '../call-status.js';
import { decompress } from '../compression.js';
import type { ListenerOptions } from '../listener.js';
import type { ServerStreamRow, StreamRow } from '../method-table.js';
import type { Evictable } from '../request-budget.js';
import { StreamingCall, type StreamResponder } from '../streaming-call.js';
import type { GrpcCallHeaders } from './call-fields.js';
import { encodeTrailers, encodeTrailersOnlyResponse, okHeaders } from './header-blocks.js';
import { MessageQueue } from './message-queue.js';

/**
 * The request loop yields to the event loop after this many messages. Rejected batches complete
 * without I/O, and could otherwise starve other work.
 */
const messagesPerTick = 256;
/** A reply from this size on is not copied, so that all watchers of an event share its memory. */
const sharedBytesMin = KiB;
/** A stream asks for a wider flow-control window after a message of this size. Smaller ones rarely fill the window. */
const bulkMessageBytes = 16 * KiB;
/** The bytes added to a bulk stream's flow-control window, if the request budget has room for them. */
const extraWindowBytes = 4 * MiB;

export interface MessageStreamOptions {
  readonly stream: ServerStream;
  readonly incoming: GrpcCallHeaders;
  readonly method: StreamRow;
  /** True for KV.Watch, which is open for long and which a client can end only with a reset. */
  readonly isWatch: boolean;
  readonly listener: ListenerOptions;
  readonly reauthorize: StreamingCall['access'];
  /** Called once when the call ends, with the name of its gRPC status. */
  readonly recordStatus: (code: string) => void;
}

export class MessageStream implements StreamConsumer, StreamResponder, Evictable {
  private readonly options: MessageStreamOptions;
  private readonly call: StreamingCall;
  private readonly queue = new MessageQueue();
  /** The queued request bytes that have not been returned to the stream's flow-control window. */
  private heldBytes = 0;
  private isWindowWidened = false;
  private isRequestComplete = false;
  private isStatusRecorded = false;
  private readCount = 0;
  private writtenBytes = 0;
  private wakeRequestLoop: (() => void) | undefined;

  constructor(options: MessageStreamOptions) {
    const { stream, incoming, method, listener, reauthorize } = options;
    const call = new StreamingCall(listener.terms, this, reauthorize);
    this.options = options;
    this.call = call;
    stream.onDrain = () => {
      call.onDrained();
    };
    call.begin(incoming, incoming.timeout, listener.terms.clock.monotonicMs());
    if (method.kind === 'bidi') void call.serve(() => method.handle(this.readMessages(), call));
  }

  get queuedBytes(): number {
    return this.options.stream.bodyBytes;
  }

  /** A reply in one part is one chunk of the body. Only watches have several, and do not ask. */
  get queuedReplies(): number {
    return this.options.stream.body.length;
  }

  get flushedBytes(): number {
    return this.writtenBytes - this.queuedBytes;
  }

  onData(bytes: Buffer): void {
    if (this.call.ended) return;
    const { queue } = this;
    queue.push(bytes);
    this.heldBytes += bytes.length;
    if (this.options.method.kind === 'serverStream') {
      this.releaseWindowDownTo(0);
      if (!this.checkSize(Math.max(queue.nextMessageBytes, queue.bytes - framePrefixBytes))) return;
    }
    this.options.listener.requestBudget.setHeldBytes(this, queue.bytes);
    this.wakeRequestLoop?.();
  }

  onEnd(): void {
    const { method } = this.options;
    this.isRequestComplete = true;
    if (method.kind === 'serverStream') void this.call.serve(() => this.serveRequest(method));
    else this.wakeRequestLoop?.();
  }

  onAborted(): void {
    this.call.close();
    this.releaseRequest('CANCELLED');
  }

  onResponseSent(): void {
    this.call.close();
  }

  evict(error: KvError): void {
    this.call.finish(toRejectionStatus(this.options.incoming.path, error));
  }

  write(parts: readonly Uint8Array[]): void {
    const { stream, isWatch } = this.options;
    if (this.writtenBytes === 0) stream.sendHeaders(okHeaders);
    stream.endsByReset = isWatch;
    // An event that has to wait must not keep a buffer of Node's pool alive.
    const mayWait = isWatch && stream.bodyBytes > 0;
    for (const chunk of frameParts(parts)) {
      this.writtenBytes += chunk.length;
      stream.sendBody(mayWait ? copyIfShared(chunk) : chunk);
    }
  }

  end(status: CallStatus): void {
    const encode = this.writtenBytes > 0 ? encodeTrailers : encodeTrailersOnlyResponse;
    this.options.stream.end(encode(status));
    this.releaseRequest(statusCodes[status.code] ?? 'UNKNOWN');
  }

  reset(): void {
    this.options.stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
    this.releaseRequest('CANCELLED');
  }

  private async serveRequest(method: ServerStreamRow): Promise<void> {
    this.options.listener.requestBudget.release(this);
    // The request lives as long as the call, and must not keep a buffer of Node's pool alive.
    const { bytes, isCompressed } = parseUnaryBody(copyBytes(this.queue.takeAll()));
    const request = isCompressed ? await this.decompress(bytes) : bytes;
    if (!this.call.ended) return method.handle(request, this.call);
  }

  /** Iterates over the request messages. Unlike a generator, it does not retain the previous one while it waits. */
  private readMessages(): AsyncIterable<Uint8Array> {
    return { [Symbol.asyncIterator]: () => ({ next: () => this.readMessage() }) };
  }

  private async readMessage(): Promise<IteratorResult<Uint8Array, undefined>> {
    const { queue, call } = this;
    if (++this.readCount % messagesPerTick === 0) await nextTick(call.terms.clock);
    // Check the queue and the call's state again after every wait, because either may have changed.
    while (!call.ended && this.checkSize(queue.nextMessageBytes)) {
      const { isNextCompressed } = queue;
      const bytes = queue.takeMessage();
      if (bytes !== undefined) this.options.listener.requestBudget.setHeldBytes(this, queue.bytes);
      // While the next message is incomplete, reopen the whole window, because that message may be
      // larger than the window.
      this.releaseWindowDownTo(bytes === undefined ? 0 : queue.bytes);
      if (bytes !== undefined && bytes.length >= bulkMessageBytes) this.widenWindow();
      if (bytes !== undefined)
        return { done: false, value: isNextCompressed ? await this.decompress(bytes) : bytes };
      if (this.isRequestComplete) break;
      await new Promise<void>((resolve) => (this.wakeRequestLoop = resolve));
    }
    return { done: true, value: undefined };
  }

  /** Decompresses a message. If that fails, ends the call and rejects. */
  private decompress(bytes: Uint8Array): Promise<Uint8Array> {
    const { incoming, method } = this.options;
    const compressed = { bytes, encoding: incoming.encoding, bytesMax: method.messageBytesMax };
    return new Promise((resolve, reject) => {
      decompress(compressed, (error, message) => {
        if (error === undefined) resolve(message);
        else {
          this.evict(error);
          reject(error);
        }
      });
    });
  }

  /** Ends the call and returns false if a message is too large. */
  private checkSize(size: number): boolean {
    const limit = this.options.method.messageBytesMax;
    if (size > limit) this.evict(byteLimitError('a message', size, limit, '--request-bytes-max'));
    return size <= limit;
  }

  private widenWindow(): void {
    if (this.isWindowWidened || this.isStatusRecorded) return;
    const { listener, stream } = this.options;
    this.isWindowWidened = listener.requestBudget.reserveWindow(extraWindowBytes);
    if (this.isWindowWidened) stream.widenWindow(extraWindowBytes);
  }

  /** Returns bytes to the flow-control window until at most `bytes` remain withheld. */
  private releaseWindowDownTo(bytes: number): void {
    if (this.heldBytes <= bytes) return;
    this.options.stream.markConsumed(this.heldBytes - bytes);
    this.heldBytes = bytes;
  }

  private releaseRequest(statusName: string): void {
    if (this.isStatusRecorded) return;
    this.isStatusRecorded = true;
    this.options.recordStatus(statusName);
    this.queue.clear();
    if (this.isWindowWidened) this.options.listener.requestBudget.releaseWindow(extraWindowBytes);
    this.options.listener.requestBudget.release(this);
    this.wakeRequestLoop?.();
  }
}

/** Returns the chunks of one gRPC message with its length prefix. */
function frameParts(parts: readonly Uint8Array[]): readonly Uint8Array[] {
  let length = 0;
  for (const part of parts) length += part.length;
  const isCopied = parts.length === 1 ? length <= recordValueBytesMax : length < sharedBytesMin;
  const first = Buffer.allocUnsafe(framePrefixBytes + (isCopied ? length : 0));
  first[0] = 0;
  first.writeUInt32BE(length, 1);
  if (!isCopied) return [first, ...parts.filter((part) => part.length > 0)];
  let at = framePrefixBytes;
  for (const part of parts) {
    first.set(part, at);
    at += part.length;
  }
  return [first];
}
