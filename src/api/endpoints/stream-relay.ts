/**
 * Proxies one stream of the lean listener to grpc-js in both directions. It relays the bodies with
 * backpressure, and passes on end of stream, trailers and cancellation.
 */
import { constants, type ClientHttp2Stream, type IncomingHttpHeaders } from 'node:http2';
import { encodeBlock } from '../http2/hpack-encoder.js';
import { ErrorCode } from '../http2/frames.js';
import type { ServerStream, StreamConsumer } from '../http2/server-stream.js';
import { type RequestParts } from './request-parts.js';
import { copyOf } from '../../bytes.js';
import type { KvError } from '../../errors.js';
import type { GrpcEndpoint } from './grpc-endpoint.js';
import { RelayedRequest, type RelayedRequestOptions } from './relayed-request.js';
import { refusalFields } from './unary-call.js';

/**
 * The relay stops reading from grpc-js while more than this many response bytes wait for the
 * client.
 */
const waitingBytesMax = 64 * 1024;
/**
 * Request chunks below this size are copied before they are queued, so that they do not keep the
 * receive buffer alive.
 */
const scrapBytesMax = 8 * 1024;

const unavailable = {
  ':status': '200',
  'content-type': 'application/grpc+proto',
  'grpc-status': '14',
  'grpc-message': 'the node is shutting down',
} as const;

export class StreamRelay implements StreamConsumer {
  private readonly stream: ServerStream;
  private readonly inner: ClientHttp2Stream;
  private readonly endpoint: GrpcEndpoint;
  private readonly request: RelayedRequest;
  private readonly parts: RequestParts;
  private readonly onStatus: (status: string | undefined) => void;
  /** The cost that this relay has charged to the connection's fragment budget. */
  private kept = 0;
  private headSent = false;
  /** True once the whole response body has been relayed. */
  private bodyEnded = false;
  private isSettled = false;
  private trailers: IncomingHttpHeaders | undefined;

  /**
   * `onStatus` is called exactly once, with the response's `grpc-status`, or undefined if there was
   * none.
   */
  constructor(options: {
    readonly stream: ServerStream;
    readonly inner: ClientHttp2Stream;
    readonly endpoint: GrpcEndpoint;
    readonly limits: RelayedRequestOptions;
    readonly parts: RequestParts;
    readonly onStatus: (status: string | undefined) => void;
  }) {
    this.stream = options.stream;
    this.inner = options.inner;
    this.endpoint = options.endpoint;
    this.request = new RelayedRequest(options.limits, (error) => {
      this.refuse(error);
    });
    this.parts = options.parts;
    this.onStatus = options.onStatus;
    this.listen();
  }

  onData(bytes: Buffer): void {
    if (!this.request.admit(bytes) || this.inner.destroyed || this.inner.writableEnded) {
      this.stream.consumed(bytes.length);
      return;
    }
    const cost = this.parts.keep(bytes.length);
    this.kept += cost;
    const { length } = bytes;
    const waitsAsScrap = this.inner.writableLength > 0 && length < scrapBytesMax;
    this.inner.write(waitsAsScrap ? copyOf(bytes) : bytes, () => {
      this.giveBack(cost);
      this.stream.consumed(length);
    });
    // Reset the stream if tiny fragments arrive faster than grpc-js consumes them.
    if (!this.parts.isOver) return;
    this.stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
    this.onGone();
  }

  onEnd(): void {
    if (this.request.end()) this.inner.end();
  }

  onGone(): void {
    this.request.close();
    this.endpoint.cancel(this.inner);
    // Release the budget now. The upstream stream may take several ticks to close, and other calls
    // must not be rejected meanwhile.
    this.giveBack(this.kept);
    this.settle(undefined);
  }

  /**
   * Cancels the upstream stream if the response finished before the request did, because the
   * request will then never end.
   */
  onSent(): void {
    this.request.close();
    if (!this.inner.writableFinished) this.onGone();
  }

  /**
   * Fails the call with an error status. If the response has already begun, the stream is reset
   * instead, because the status would queue behind replies that the client may never read.
   */
  private refuse(error: KvError): void {
    if (this.headSent || this.isSettled) this.stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
    else this.finish({ ':status': '200', ...refusalFields(error) });
    this.onGone();
  }

  private giveBack(cost: number): void {
    const given = Math.min(cost, this.kept);
    this.kept -= given;
    this.parts.giveBack(given);
  }

  private listen(): void {
    const { inner, stream } = this;
    inner.on('response', (headers, flags) => {
      this.onResponse(headers, (flags & constants.NGHTTP2_FLAG_END_STREAM) !== 0);
    });
    inner.on('trailers', (trailers) => {
      this.trailers = trailers;
      if (this.bodyEnded) this.finish(trailers);
    });
    inner.on('error', () => {
      // Nothing to do here, because a 'close' event always follows.
    });
    inner.on('close', () => {
      this.onInnerClosed();
    });
    stream.onRoom = () => {
      inner.resume();
    };
  }

  private onResponse(headers: IncomingHttpHeaders, isAll: boolean): void {
    if (this.isSettled) return;
    this.headSent = true;
    if (isAll) {
      this.finish(headers);
      return;
    }
    this.stream.sendHead(encodeBlock(fieldsOf(headers)));
    this.inner.on('data', (bytes: Buffer) => {
      this.stream.sendBody(bytes);
      if (this.stream.bodyBytes > waitingBytesMax) this.inner.pause();
    });
    this.inner.on('end', () => {
      this.bodyEnded = true;
      if (this.trailers !== undefined) this.finish(this.trailers);
    });
  }

  /**
   * Handles an upstream stream that closed without trailers. If no headers were sent yet, grpc-js
   * has either shut down or rejected the request for having too many header fields.
   */
  private onInnerClosed(): void {
    if (this.isSettled) return;
    const { rstCode } = this.inner;
    if (!this.headSent && rstCode !== ErrorCode.ENHANCE_YOUR_CALM) this.finish(unavailable);
    else {
      this.stream.reset(rstCode === 0 ? ErrorCode.INTERNAL_ERROR : rstCode);
      this.onGone();
    }
  }

  private finish(last: IncomingHttpHeaders): void {
    if (this.isSettled) return;
    this.stream.end(encodeBlock(fieldsOf(last)));
    const status = last['grpc-status'];
    this.settle(typeof status === 'string' ? status : undefined);
  }

  private settle(status: string | undefined): void {
    if (this.isSettled) return;
    this.isSettled = true;
    this.onStatus(status);
  }
}

function fieldsOf(headers: IncomingHttpHeaders): [string, string][] {
  return Object.entries(headers).flatMap(([name, value]) =>
    (Array.isArray(value) ? value : [String(value)]).map((one): [string, string] => [name, one]),
  );
}
