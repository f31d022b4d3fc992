/**
 * The unary fast path of the `node:http2` listener, which bypasses grpc-js. grpc-js spends 35-60 us
 * of the leader's single core on each call, and this path about half of that.
 */
import {
  constants,
  type Http2Session,
  type ServerHttp2Stream,
  type IncomingHttpHeaders,
  type OutgoingHttpHeaders,
} from 'node:http2';
import type { KvError } from '../../errors.js';
import { frameMessage } from '../../wire/grpc-frame.js';
import type { RequestBudget } from './request-budget.js';
import { ReplyFlowControl } from './reply-flow.js';
import {
  findNonGrpcHttpStatus,
  buildErrorResponseHeaders,
  replyContentType,
  UnaryCall,
  type UnaryResponder,
  type UnaryCallHeaders,
} from './unary-call.js';
import { isBidirectional } from './stream-methods.js';
import { forwardedHeader, type RpcEnvironment, type UnaryMethod } from '../../router/unary.js';

const okHeaders = { ':status': 200, 'content-type': replyContentType } as const;
const okTrailers = { 'grpc-status': '0' } as const;
const respondWithTrailers = { waitForTrailers: true } as const;

export class UnaryEndpoint {
  private readonly environment: RpcEnvironment;
  private readonly budget: RequestBudget;
  private readonly replyFlowsBySession = new WeakMap<Http2Session, ReplyFlowControl>();

  constructor(terms: RpcEnvironment, budget: RequestBudget) {
    this.environment = terms;
    this.budget = budget;
  }

  /**
   * Serves a unary call on a stream. `method` is the handler for its path, and `permissions`
   * describes what the caller may do.
   */
  accept(
    stream: ServerHttp2Stream,
    headers: IncomingHttpHeaders,
    method: UnaryMethod,
    permissions: Pick<UnaryCallHeaders, 'access' | 'reauthorize'>,
  ): void {
    stream.on('error', () => {
      // The peer reset the stream, and a 'close' event follows.
    });
    const httpStatus = findNonGrpcHttpStatus(headers[':method'], headers['content-type']);
    if (httpStatus !== undefined) {
      respondWithHeadersOnly(stream, { ':status': httpStatus });
      return;
    }
    const { session } = stream;
    // The connection has already closed.
    if (session === undefined) return;
    const responder = new StreamResponder(stream, this.budget);
    const call = new UnaryCall(this.getReplyFlow(session), this.budget, method, responder);
    stream.on('close', () => {
      call.close();
    });
    call.begin({
      path: headers[':path'] ?? '',
      timeout: firstHeaderValue(headers['grpc-timeout']),
      encoding: firstHeaderValue(headers['grpc-encoding']),
      forwarded: headers[forwardedHeader] !== undefined,
      ...permissions,
    });
    if (call.ended) return;
    stream.on('data', (chunk: Buffer) => {
      call.onData(chunk);
    });
    stream.on('end', () => {
      call.onEnd();
    });
  }

  /** Rejects a unary or streaming call with a gRPC error. */
  rejectCall(stream: ServerHttp2Stream, path: string, error: KvError): void {
    stream.on('error', () => {
      // The peer reset the stream, so no reply can be sent.
    });
    const responder = new StreamResponder(stream, this.budget);
    if (isBidirectional(path)) responder.sendError(error);
    else responder.sendErrorAfterRequest(error);
  }

  private getReplyFlow(session: Http2Session): ReplyFlowControl {
    let flow = this.replyFlowsBySession.get(session);
    if (flow === undefined) {
      flow = new ReplyFlowControl(this.environment, {
        flushedBytes: () => (session.destroyed ? 0 : session.socket.bytesWritten),
        disconnect: (reason) => {
          closeForOverload(session, reason);
        },
      });
      this.replyFlowsBySession.set(session, flow);
    }
    return flow;
  }
}

class StreamResponder implements UnaryResponder {
  private readonly stream: ServerHttp2Stream;
  private readonly budget: RequestBudget;

  constructor(stream: ServerHttp2Stream, budget: RequestBudget) {
    this.stream = stream;
    this.budget = budget;
  }

  reply(message: Uint8Array): void {
    const { stream } = this;
    if (stream.destroyed || stream.closed) return;
    stream.respond(okHeaders, respondWithTrailers);
    stream.once('wantTrailers', () => {
      stream.sendTrailers(okTrailers);
    });
    stream.end(frameMessage(message));
  }

  sendError(error: KvError): void {
    const { stream } = this;
    if (stream.destroyed || stream.closed) return;
    respondWithHeadersOnly(stream, { ':status': 200, ...buildErrorResponseHeaders(error) });
  }

  sendErrorAfterRequest(error: KvError): void {
    const send = this.budget.deferRejection(() => {
      this.sendError(error);
    });
    this.stream.on('end', send).on('close', send).resume();
  }
}

/** Sends a response that consists only of headers, and then closes the stream. */
export function respondWithHeadersOnly(
  stream: ServerHttp2Stream,
  headers: OutgoingHttpHeaders,
): void {
  stream.respond(headers, { endStream: true });
  // If the request is still arriving, tell the client to stop sending it. Wait until the headers
  // are sent, because from Node 22 on a reset discards queued headers.
  setImmediate(() => {
    if (!stream.destroyed && !stream.readableEnded) stream.close(constants.NGHTTP2_NO_ERROR);
  });
}

/** Closes a connection with ENHANCE_YOUR_CALM, and tells the client which limit it exceeded. */
export function closeForOverload(session: Http2Session, reason: string): void {
  if (session.destroyed) return;
  const code = constants.NGHTTP2_ENHANCE_YOUR_CALM;
  session.goaway(code, 0, Buffer.from(reason));
  session.destroy(new Error(reason), code);
}

export function firstHeaderValue(value: string | string[] | undefined): string | undefined {
  return Array.isArray(value) ? value[0] : value;
}
