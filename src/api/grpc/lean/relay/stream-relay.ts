/**
 * Proxies one HTTP/2 stream of `LeanListener` to grpc-js in both directions. It relays the bodies
 * with backpressure, and passes on end of stream, trailers and cancellation.
 */
import { constants, type ClientHttp2Stream, type IncomingHttpHeaders } from 'node:http2';
import { status as statusCodes } from '@grpc/grpc-js';
import { encodeHeaderBlock } from '../../../http2/hpack-encoder.js';
import { ErrorCode } from '../../../http2/frames.js';
import type { ServerStream, StreamConsumer } from '../../../http2/server-stream.js';
import { type FragmentBudget } from '../fragment-budget.js';
import { copyBytes, MiB } from '../../../../runtime/bytes.js';
import { UnreadReplies } from '../../../../router/memory/call-memory.js';
import { buildTrailersOnlyResponse, type CallStatus } from '../../call-status.js';
import type { AdmittedCall } from '../../grpc-js/handlers.js';
import { RequestGuard } from '../../grpc-js/request-guard.js';
import type { ListenerOptions } from '../../listener.js';
import type { Relay } from './relay.js';

/** A relay whose client does not read holds about this much: the upstream window, and the next reply. */
const pausedRelayBytes = 2 * MiB;

/**
 * The relay stops reading from grpc-js while more than this many response bytes wait for the
 * client.
 */
const queuedBytesMax = 64 * 1024;
/**
 * Request chunks below this size are copied before they are queued, so that they do not keep the
 * receive buffer alive.
 */
const smallChunkBytesMax = 8 * 1024;

const shuttingDownStatus = { code: statusCodes.UNAVAILABLE, message: 'the node is shutting down' };

export class StreamRelay implements StreamConsumer {
  private readonly stream: ServerStream;
  private readonly upstream: ClientHttp2Stream;
  private readonly relay: Relay;
  private readonly request: RequestGuard;
  private readonly fragmentBudget: FragmentBudget;
  private readonly onStatus: (status: string | undefined) => void;
  /** The cost that this relay has charged to the connection's fragment budget. */
  private chargedBytes = 0;
  private readonly unread: UnreadReplies;
  private relayedBytes = 0;
  private headersSent = false;
  /** True once the whole response body has been relayed. */
  private bodyEnded = false;
  private isStatusReported = false;
  private trailers: IncomingHttpHeaders | undefined;

  /**
   * `onStatus` is called exactly once, with the response's `grpc-status`, or undefined if there was
   * none.
   */
  constructor(options: {
    readonly stream: ServerStream;
    readonly upstream: ClientHttp2Stream;
    readonly relay: Relay;
    readonly listener: ListenerOptions;
    readonly call: AdmittedCall;
    readonly fragments: FragmentBudget;
    readonly onStatus: (status: string | undefined) => void;
  }) {
    this.stream = options.stream;
    this.upstream = options.upstream;
    this.relay = options.relay;
    this.request = new RequestGuard(options.listener, options.call, (status) => {
      this.reject(status);
    });
    this.fragmentBudget = options.fragments;
    this.onStatus = options.onStatus;
    this.unread = new UnreadReplies(options.listener.terms.memory, {
      flushedBytes: () => this.relayedBytes - this.stream.bodyBytes,
      disconnect: () => {
        this.reset();
      },
    });
    this.registerStreamHandlers();
  }

  onData(bytes: Buffer): void {
    if (!this.request.admitChunk(bytes) || this.upstream.destroyed || this.upstream.writableEnded) {
      this.stream.markConsumed(bytes.length);
      return;
    }
    const cost = this.fragmentBudget.charge(bytes.length);
    this.chargedBytes += cost;
    const { length } = bytes;
    const shouldCopy = this.upstream.writableLength > 0 && length < smallChunkBytesMax;
    this.upstream.write(shouldCopy ? copyBytes(bytes) : bytes, () => {
      this.releaseFragments(cost);
      this.stream.markConsumed(length);
    });
    // Reset the stream if tiny fragments arrive faster than grpc-js consumes them.
    if (this.fragmentBudget.isExceeded) this.reset();
  }

  /** Ends the call at once, and discards its unread replies. */
  reset(): void {
    this.stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
    this.onAborted();
  }

  onEnd(): void {
    if (this.request.end()) this.upstream.end();
  }

  onAborted(): void {
    this.unread.set(0);
    this.request.close();
    this.relay.cancel(this.upstream);
    // Release the budget now. The upstream stream may take several ticks to close, and other calls
    // must not be rejected meanwhile.
    this.releaseFragments(this.chargedBytes);
    this.reportStatusOnce(undefined);
  }

  /**
   * Cancels the upstream stream if the response finished before the request did, because the
   * request will then never end.
   */
  onResponseSent(): void {
    this.request.close();
    if (!this.upstream.writableFinished) this.onAborted();
  }

  /**
   * Fails the call with an error status. If the response has already begun, the stream is reset
   * instead, because the status would queue behind replies that the client may never read.
   */
  private reject(status: CallStatus): void {
    if (this.headersSent || this.isStatusReported) this.stream.reset(ErrorCode.ENHANCE_YOUR_CALM);
    else this.finishResponse(buildTrailersOnlyResponse(status));
    this.onAborted();
  }

  private releaseFragments(cost: number): void {
    const given = Math.min(cost, this.chargedBytes);
    this.chargedBytes -= given;
    this.fragmentBudget.release(given);
  }

  private registerStreamHandlers(): void {
    const { upstream, stream } = this;
    upstream.on('response', (headers, flags) => {
      this.onResponse(headers, (flags & constants.NGHTTP2_FLAG_END_STREAM) !== 0);
    });
    upstream.on('trailers', (trailers) => {
      this.trailers = trailers;
      if (this.bodyEnded) this.finishResponse(trailers);
    });
    upstream.on('error', () => {
      // Nothing to do here, because a 'close' event always follows.
    });
    upstream.on('close', () => {
      this.onUpstreamClosed();
    });
    stream.onDrain = () => {
      this.unread.set(0);
      upstream.resume();
    };
  }

  private onResponse(headers: IncomingHttpHeaders, isTrailersOnly: boolean): void {
    if (this.isStatusReported) return;
    this.headersSent = true;
    if (isTrailersOnly) {
      this.finishResponse(headers);
      return;
    }
    this.stream.sendHeaders(encodeHeaderBlock(toHeaderFields(headers)));
    this.upstream.on('data', (bytes: Buffer) => {
      this.stream.sendBody(bytes);
      this.relayedBytes += bytes.length;
      if (this.stream.bodyBytes <= queuedBytesMax) return;
      this.upstream.pause();
      this.unread.set(pausedRelayBytes);
    });
    this.upstream.on('end', () => {
      this.bodyEnded = true;
      if (this.trailers !== undefined) this.finishResponse(this.trailers);
    });
  }

  /**
   * Handles an upstream stream that closed without trailers. If no headers were sent yet, grpc-js
   * has either shut down or rejected the request for having too many header fields.
   */
  private onUpstreamClosed(): void {
    if (this.isStatusReported) return;
    const { rstCode } = this.upstream;
    if (!this.headersSent && rstCode !== ErrorCode.ENHANCE_YOUR_CALM)
      this.finishResponse(buildTrailersOnlyResponse(shuttingDownStatus));
    else {
      this.stream.reset(rstCode === 0 ? ErrorCode.INTERNAL_ERROR : rstCode);
      this.onAborted();
    }
  }

  private finishResponse(last: IncomingHttpHeaders): void {
    if (this.isStatusReported) return;
    this.stream.end(encodeHeaderBlock(toHeaderFields(last)));
    const status = last['grpc-status'];
    this.reportStatusOnce(typeof status === 'string' ? status : undefined);
  }

  private reportStatusOnce(status: string | undefined): void {
    if (this.isStatusReported) return;
    this.isStatusReported = true;
    this.onStatus(status);
  }
}

function toHeaderFields(headers: IncomingHttpHeaders): [string, string][] {
  return Object.entries(headers).flatMap(([name, value]) =>
    (Array.isArray(value) ? value : [String(value)]).map((one): [string, string] => [name, one]),
  );
}
