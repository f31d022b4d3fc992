/**
 * The listener of the `grpc-js` configuration. It accepts connections with `node:http2`, and hands
 * every stream to grpc-js after the checks that the library cannot make:
 *
 * - grpc-js shows neither handlers nor interceptors a message until it is complete, so it cannot
 *   bound the memory of partially received requests.
 * - grpc-js gives no access to a call's connection, so it cannot close one whose certificate has
 *   expired, or whose client reads no replies.
 */
import {
  constants,
  createServer,
  type Http2Session,
  type IncomingHttpHeaders,
  type OutgoingHttpHeaders,
  type ServerHttp2Stream,
} from 'node:http2';
import type { Server, Socket } from 'node:net';
import { status as statusCodes } from '@grpc/grpc-js';
import { copyBytes } from '../../../runtime/bytes.js';
import type { KvError } from '../../../runtime/errors.js';
import { clusterHeader } from '../../../wire/identity-check.js';
import { forwardedHeader } from '../../../router/calls/unary.js';
import { TokenBucket } from '../../../runtime/token-bucket.js';
import { hasRedirectDetail, toKvError, toStatusTrailers } from '../../../wire/status.js';
import { describeResetLimit } from '../../http2/limits.js';
import { AuthInterceptor, type ClosableConnection } from '../auth-interceptor.js';
import { buildTrailersOnlyResponse, findNonGrpcHttpStatus } from '../call-status.js';
import {
  createListeningServer,
  socketOptions,
  type Listener,
  type ListenerOptions,
} from '../listener.js';
import { ReplyFlowControl } from '../reply-flow.js';
import {
  adaptErrorToAttempt,
  parsePreviousAttempts,
  previousAttemptsHeader,
} from '../retried-call.js';
import { isBidirectional } from '../stream-methods.js';
import { isLongLivedCall, StreamAllowance } from '../stream-allowance.js';
import type { GrpcJsServer } from './grpc-js-server.js';
import type { AdmittedCall } from './handlers.js';
import { RequestGuard } from './request-guard.js';

/**
 * The rate limit for streams that a client resets. It is just below nghttp2's own limit (a burst of
 * 1,000, then 33 a second). At that limit nghttp2 sends GOAWAY, yet keeps accepting calls that it
 * has reported as not processed, and answers none of them.
 */
const streamResetRateLimit = { burst: 900, perSecond: 30 } as const;

interface OpenSession {
  /** Limits the rate at which this client may reset streams. */
  readonly resets: TokenBucket;
  readonly interceptor: AuthInterceptor;
  readonly flow: ReplyFlowControl;
  readonly allowance: StreamAllowance;
}

export class GrpcJsListener implements Listener {
  readonly server: Server;
  private readonly sessions = new Map<Http2Session, OpenSession>();
  private readonly sockets = new Set<Socket>();
  private readonly options: ListenerOptions;
  private readonly grpcJs: GrpcJsServer;

  constructor(options: ListenerOptions, grpcJs: GrpcJsServer) {
    this.options = options;
    this.grpcJs = grpcJs;
    const server = createServer({
      ...socketOptions,
      settings: {
        initialWindowSize: 1024 * 1024,
        maxConcurrentStreams: options.terms.limits.streamsMax,
      },
      // The memory in MiB that nghttp2 may use per connection. Above it, new streams are refused.
      maxSessionMemory: 128,
    });
    server.on('connection', (socket: Socket) => {
      this.sockets.add(socket);
      socket.on('close', () => this.sockets.delete(socket));
    });
    server.on('session', (session) => {
      session.setLocalWindowSize(8 * 1024 * 1024);
      this.onSession(session);
    });
    server.on('stream', (stream, headers) => {
      this.onStream(stream, headers);
    });
    this.server = createListeningServer(server, options, socketOptions);
  }

  get connections(): number {
    return this.sessions.size;
  }

  sendGoaway(): void {
    for (const session of this.sessions.keys()) session.close();
  }

  destroyConnections(): void {
    // Destroying a session would end its streams with NO_ERROR, which gRPC clients report as an
    // internal error.
    for (const socket of this.sockets) socket.destroy();
  }

  private onSession(session: Http2Session): void {
    const { terms } = this.options;
    this.sessions.set(session, {
      resets: new TokenBucket(terms.clock, streamResetRateLimit),
      interceptor: new AuthInterceptor(terms, session.socket, toClosableConnection(session)),
      flow: new ReplyFlowControl(terms, {
        flushedBytes: () => (session.destroyed ? 0 : session.socket.bytesWritten),
        disconnect: (reason) => {
          closeForOverload(session, reason);
        },
      }),
      allowance: new StreamAllowance((extra) => {
        session.settings({ maxConcurrentStreams: terms.limits.streamsMax + extra });
      }),
    });
    session.on('error', () => {
      // Each call on the connection ends through its own stream.
    });
    session.on('close', () => this.sessions.delete(session));
  }

  private onStream(stream: ServerHttp2Stream, headers: IncomingHttpHeaders): void {
    const { session } = stream;
    const incoming = {
      path: headers[':path'] ?? '',
      cluster: headers[clusterHeader]?.toString(),
      authorization: headers.authorization,
      timeout: headers['grpc-timeout']?.toString(),
      forwarded: headers[forwardedHeader] !== undefined,
      previousAttempts: parsePreviousAttempts(headers[previousAttemptsHeader]?.toString()),
    };
    const recordStatus = this.options.onCall(incoming.path, incoming.forwarded);
    stream.on('error', () => {
      // The stream was reset, and a 'close' event follows.
    });
    stream.once('close', () => {
      const status = stream.sentTrailers ?? stream.sentHeaders;
      recordStatus(toStatusName(status), hasRedirectDetail(status));
      if (stream.rstCode !== constants.NGHTTP2_NO_ERROR) this.countReset(session);
    });
    const connection = session && this.sessions.get(session);
    // The connection has already closed.
    if (connection === undefined) return;
    const { interceptor, flow, allowance } = connection;
    try {
      const access = interceptor.authorize(incoming);
      const httpStatus = findNonGrpcHttpStatus(headers[':method'], headers['content-type']);
      if (httpStatus !== undefined) {
        respondWithHeadersOnly(stream, { ':status': httpStatus });
        return;
      }
      if (isLongLivedCall(incoming.path)) stream.once('close', allowance.addCall());
      this.handOver(stream, headers, {
        ...incoming,
        access,
        flow,
        startedMs: this.options.terms.clock.monotonicMs(),
        isAnonymous: interceptor.isAnonymous(incoming),
        reauthorize: () => interceptor.authorize(incoming),
        reset: () => {
          // Clients retry after this code. Only `destroy` discards the queued replies.
          stream.close(constants.NGHTTP2_ENHANCE_YOUR_CALM);
          stream.destroy();
        },
      });
    } catch (error) {
      this.rejectCall(stream, incoming.path, adaptErrorToAttempt(toKvError(error), incoming));
    }
  }

  /** Lets grpc-js serve a stream. Throws KvError if the call is not admitted. */
  private handOver(
    stream: ServerHttp2Stream,
    headers: IncomingHttpHeaders,
    call: AdmittedCall,
  ): void {
    const release = this.grpcJs.admit(call, headers);
    const guard = new RequestGuard(this.options, call, (status) => {
      // A status would queue behind replies that the client may never read.
      if (stream.headersSent) call.reset();
      else {
        call.sendStatus?.(status);
        this.afterRequest(stream, () => {
          stopRequest(stream);
        });
      }
    });
    stream.once('close', () => {
      guard.close();
      release();
    });
    // The guard must also see the chunks that arrive while grpc-js has paused the stream, so it
    // wraps `push` instead of listening for 'data'.
    const push = stream.push.bind(stream);
    stream.push = (chunk: Buffer | null): boolean => {
      if (chunk === null) guard.end();
      else if (!guard.admitChunk(chunk)) return true;
      // A chunk aliases the whole read buffer, which an unauthenticated caller must not keep alive.
      return push(chunk !== null && guard.isPublic ? copyBytes(chunk) : chunk);
    };
    this.grpcJs.serveStream(stream, headers);
  }

  private rejectCall(stream: ServerHttp2Stream, path: string, error: KvError): void {
    const send = (): void => {
      respondWithHeadersOnly(stream, buildTrailersOnlyResponse(toStatusTrailers(error)));
    };
    if (isBidirectional(path)) send();
    else this.afterRequest(stream, send);
  }

  /** Discards the rest of a rejected request, and then calls `done`. */
  private afterRequest(stream: ServerHttp2Stream, done: () => void): void {
    const doneOnce = this.options.requestBudget.deferRejection(done);
    stream.on('end', doneOnce).on('close', doneOnce).resume();
  }

  /**
   * Counts a stream reset, and closes the connection if it exceeds the rate limit. Resets by the
   * server count too, because the client usually caused them.
   */
  private countReset(session: Http2Session | undefined): void {
    // Do not count the streams that are reset because their connection has closed.
    if (session === undefined || session.destroyed) return;
    if (this.sessions.get(session)?.resets.tryTake() !== false) return;
    closeForOverload(session, describeResetLimit(streamResetRateLimit));
  }
}

function toClosableConnection(session: Http2Session): ClosableConnection {
  let writtenBytes = 0;
  return {
    sendGoaway: () => {
      session.close();
    },
    destroy: () => {
      session.destroy();
    },
    // A busy session nearly always has queued frames, so it counts as congested only if it also
    // wrote nothing since the last check.
    isCongested: () => {
      if (session.destroyed) return false;
      const before = writtenBytes;
      writtenBytes = session.socket.bytesWritten;
      return writtenBytes === before && (session.state.outboundQueueSize ?? 0) > 0;
    },
  };
}

function respondWithHeadersOnly(stream: ServerHttp2Stream, headers: OutgoingHttpHeaders): void {
  if (stream.destroyed || stream.closed) return;
  stream.respond(headers, { endStream: true });
  stopRequest(stream);
}

/** Tells the client of an answered call to stop sending its request. */
function stopRequest(stream: ServerHttp2Stream): void {
  // Wait until the headers are sent, because from Node 22 on a reset discards queued headers.
  setImmediate(() => {
    if (!stream.destroyed && !stream.readableEnded) stream.close(constants.NGHTTP2_NO_ERROR);
  });
}

/** Closes a connection with ENHANCE_YOUR_CALM, and tells the client which limit it exceeded. */
function closeForOverload(session: Http2Session, reason: string): void {
  if (session.destroyed) return;
  const code = constants.NGHTTP2_ENHANCE_YOUR_CALM;
  session.goaway(code, 0, Buffer.from(reason));
  session.destroy(new Error(reason), code);
}

/** Names the gRPC status that was sent. A call without one was cancelled by its client. */
function toStatusName(sent: OutgoingHttpHeaders | undefined): string {
  const code = sent?.['grpc-status'];
  return code === undefined ? 'CANCELLED' : (statusCodes[Number(code)] ?? 'UNKNOWN');
}
