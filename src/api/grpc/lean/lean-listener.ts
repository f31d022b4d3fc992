/**
 * The default gRPC listener, built on the project's own HTTP/2 implementation in `http2/`. It
 * behaves like the `node:http2` listener in client-listener.ts, but creates far fewer stream
 * objects, events and allocations.
 */
import { createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import type { ClientHttp2Stream, OutgoingHttpHeaders } from 'node:http2';
import { status as statusCodes } from '@grpc/grpc-js';
import { isRedirect, KvError } from '../../../errors.js';
import type { UserPermissions } from '../../../auth/access.js';
import { extractGrpcCallHeaders, type GrpcCallHeaders } from './call-fields.js';
import {
  createListeningServer,
  listen,
  socketOptions,
  type ClientListenerOptions,
  type ListeningPort,
} from '../grpc-js/grpc-js-listener.js';
import { frameMessage } from '../../../wire/grpc-frame.js';
import { Slab } from '../../http2/frame-sender.js';
import { ErrorCode } from '../../http2/frames.js';
import { encodeHeaderBlock } from '../../http2/hpack-encoder.js';
import { defaultHttp2Limits, type Http2Limits } from '../../http2/limits.js';
import type { RequestHead } from '../../http2/request-head.js';
import { ServerConnection } from '../../http2/server-connection.js';
import type { ServerStream, StreamConsumer } from '../../http2/server-stream.js';
import { ReplyFlowControl } from '../reply-flow.js';
import { RequestBudget } from '../request-budget.js';
import { isBidirectional } from '../stream-methods.js';
import { FragmentBudget } from './fragment-budget.js';
import { toGrpcStatusName, toKvError } from '../../../wire/status.js';
import { AuthInterceptor } from '../auth-interceptor.js';
import type { CallOrigin } from './relay/relay.js';
import type { RelayedRequestOptions } from '../grpc-js/request-guard.js';
import { StreamRelay } from './relay/stream-relay.js';
import {
  findNonGrpcHttpStatus,
  buildErrorResponseHeaders,
  replyContentType,
  UnaryCall,
  type UnaryResponder,
} from '../unary-call.js';
import type { UnaryMethod } from '../../../router/unary.js';
import { copyBytes } from '../../../bytes.js';
import { systemClock } from '../../../observe/clock.js';
import { AcceptBatch } from '../../../wire/accept-batch.js';
import { rpc } from '../../../wire/rpc.js';
import { PipelineStream } from '../pipeline-stream.js';
import { WatchAllowance } from '../watch-allowance.js';
import { WatchStream } from '../watch-stream.js';

const okHeaders = encodeHeaderBlock([
  [':status', '200'],
  ['content-type', replyContentType],
]);
const okTrailers = encodeHeaderBlock([['grpc-status', '0']]);

/**
 * The socket buffer size in each direction, large enough for what a busy connection reads or writes
 * in one event-loop tick.
 */
const socketBufferBytes = 256 * 1024;
/** The limit on the memory that tiny fragments of unfinished requests may use on one connection. */
const fragmentBytesMax = 64 * 1024 * 1024;

interface ConnectionContext {
  /** Limits the memory that tiny DATA frames use on this connection. */
  readonly fragments: FragmentBudget;
  /** Delays calls while the client has too many unread replies. */
  readonly flow: ReplyFlowControl;
  readonly interceptor: AuthInterceptor;
  readonly watches: WatchAllowance;
}

interface AuthorizedCall extends Pick<UnaryStreamOptions, 'recordStatus'> {
  readonly incoming: GrpcCallHeaders;
  /** True if the caller has restricted permissions. */
  readonly isUser: boolean;
}

interface RelayOptions extends Pick<UnaryStreamOptions, 'fragments' | 'recordStatus'> {
  /** The identity of the caller. */
  readonly origin: CallOrigin;
  readonly limits: RelayedRequestOptions;
}

/** The default gRPC listener, which uses the project's own lightweight HTTP/2 server. */
export class LeanListener implements ListeningPort {
  readonly requestBudget: RequestBudget;
  /** The server that owns the listening socket: the TCP server itself, or its TLS front end. */
  private readonly listeningServer: Server;
  private readonly open = new Set<ServerConnection>();
  private readonly options: ClientListenerOptions;
  private readonly limits: Http2Limits;
  /** The allocator for outgoing frames, shared by all connections. */
  private readonly slab = new Slab();

  private constructor(options: ClientListenerOptions) {
    this.options = options;
    this.requestBudget = new RequestBudget(options.terms);
    const { streamsMax } = options.terms.limits;
    this.limits = { ...defaultHttp2Limits, streamsMax };
    const sockets = { ...socketOptions, highWaterMark: socketBufferBytes };
    const batch = new AcceptBatch(systemClock);
    const server = createServer(sockets, (socket) => {
      batch.add(socket);
      this.acceptConnection(socket);
    });
    this.listeningServer = createListeningServer(server, options, sockets);
  }

  /**
   * Creates the listener and binds its port. If the port is in use, rejects with a message that
   * names the address and the remedy.
   */
  static async open(options: ClientListenerOptions): Promise<LeanListener> {
    const listener = new LeanListener(options);
    await listen(listener.listeningServer, options);
    return listener;
  }

  get port(): number {
    // The cast is safe, because a listening TCP server always has an AddressInfo.
    return (this.listeningServer.address() as AddressInfo).port;
  }

  get connections(): number {
    return this.open.size;
  }

  async close(graceMs: number): Promise<void> {
    await new Promise<void>((resolve) => {
      const cancel = this.options.terms.clock.after(graceMs, () => {
        for (const connection of this.open) connection.destroy();
      });
      this.listeningServer.close(() => {
        cancel();
        resolve();
      });
      for (const connection of this.open) connection.beginGracefulShutdown();
    });
    this.options.grpcEndpoint.close();
  }

  private acceptConnection(socket: Socket): void {
    const fragments = new FragmentBudget(fragmentBytesMax);
    const flow: ReplyFlowControl = new ReplyFlowControl(this.options.terms, {
      flushedBytes: () => connection.flushedBytes,
      disconnect: (reason) => {
        connection.closeForOverload(reason);
      },
    });
    const watches = new WatchAllowance((extra) => {
      connection.raiseStreamLimit(this.limits.streamsMax + extra);
    });
    const connection: ServerConnection = new ServerConnection({
      socket,
      clock: this.options.terms.clock,
      limits: this.limits,
      slab: this.slab,
      onStream: (stream, head) =>
        this.onStream(stream, head, { fragments, flow, interceptor, watches }),
      onClosed: () => {
        this.open.delete(connection);
      },
    });
    const interceptor: AuthInterceptor = new AuthInterceptor(
      this.options.terms,
      socket,
      connection,
    );
    this.open.add(connection);
  }

  private onStream(
    stream: ServerStream,
    head: RequestHead,
    context: ConnectionContext,
  ): StreamConsumer {
    const { fragments, flow, interceptor } = context;
    const { unaryMethods, onCall } = this.options;
    const budget = this.requestBudget;
    const incoming = extractGrpcCallHeaders(head);
    const recordStatus = onCall(head.path, incoming.forwarded);
    let access: UserPermissions | undefined;
    try {
      access = interceptor.authorize(incoming);
    } catch (error) {
      return this.rejectCall(stream, head, toKvError(error), recordStatus);
    }
    const method = unaryMethods.get(head.path);
    if (method === undefined) {
      const isUser = access !== undefined;
      return this.serveStream(stream, head, context, { incoming, isUser, recordStatus });
    }
    const httpStatus = findNonGrpcHttpStatus(head.method, incoming.contentType);
    if (httpStatus !== undefined) {
      // Metrics count every call that ends without a gRPC status as cancelled.
      recordStatus('CANCELLED');
      stream.end(encodeHeaderBlock([[':status', String(httpStatus)]]));
      return discardRequest(stream);
    }
    const unary = new UnaryStream({ stream, flow, budget, method, fragments, recordStatus });
    unary.call.begin({
      path: head.path,
      timeout: incoming.timeout,
      encoding: incoming.encoding,
      forwarded: incoming.forwarded,
      access,
      reauthorize: access && (() => interceptor.authorize(incoming)),
    });
    return unary;
  }

  /** Serves an authorized call that has no unary handler. */
  private serveStream(
    stream: ServerStream,
    head: RequestHead,
    { fragments, interceptor, watches }: ConnectionContext,
    { incoming, isUser, recordStatus: record }: AuthorizedCall,
  ): StreamConsumer {
    const { pipeline, watchKeys: open, terms } = this.options;
    const budget = this.requestBudget;
    const isWatch = head.path === rpc.watch.path;
    if (isWatch) watches.onWatchOpened();
    const recordStatus = (code: string): void => {
      if (isWatch) watches.onWatchClosed();
      record(code);
    };
    const access = (): UserPermissions | undefined => interceptor.authorize(incoming);
    const { timeout } = incoming;
    const isPlain = isPlainCall(head, incoming);
    // A Pipeline with a stream-wide deadline goes to grpc-js.
    if (pipeline && head.path === rpc.pipeline.path && isPlain && timeout === undefined) {
      const call = new PipelineStream({ stream, terms, budget, recordStatus, access });
      void call.serve(pipeline);
      return call;
    }
    if (open !== undefined && isWatch && isPlain)
      return new WatchStream({ stream, terms, budget, timeout, open, access, recordStatus });
    const isAnonymous = interceptor.isAnonymous(incoming);
    const origin = { identity: interceptor.identity, isUser, isAnonymous };
    const limits = { terms, budget, path: head.path, isAnonymous };
    return this.relayToGrpcJs(stream, head, { fragments, recordStatus, origin, limits });
  }

  private rejectCall(
    stream: ServerStream,
    { path }: RequestHead,
    error: KvError,
    recordStatus: (code: string) => void,
  ): StreamConsumer {
    recordStatus(toGrpcStatusName(error.code));
    const send = (): void => {
      stream.end(encodeErrorResponse(error));
    };
    if (!isBidirectional(path))
      return discardRequest(stream, this.requestBudget.deferRejection(send));
    send();
    return discardRequest(stream);
  }

  private relayToGrpcJs(
    stream: ServerStream,
    head: RequestHead,
    { fragments, recordStatus, origin, limits }: RelayOptions,
  ): StreamConsumer {
    const endpoint = this.options.grpcEndpoint;
    let upstream: ClientHttp2Stream | undefined;
    try {
      upstream = endpoint.request(toOutgoingHeaders(head), origin);
    } catch (error) {
      return this.rejectCall(stream, head, toKvError(error), recordStatus);
    }
    if (upstream === undefined) {
      recordStatus('CANCELLED');
      stream.reset(ErrorCode.PROTOCOL_ERROR);
      return discardRequest(stream);
    }
    return new StreamRelay({
      stream,
      upstream,
      endpoint,
      limits,
      fragments,
      onStatus: (status) => {
        recordStatus(
          status === undefined ? 'CANCELLED' : (statusCodes[Number(status)] ?? 'UNKNOWN'),
        );
      },
    });
  }
}

/** Returns true for an uncompressed gRPC call, which the listener can serve without grpc-js. */
function isPlainCall({ method }: RequestHead, fields: GrpcCallHeaders): boolean {
  const { encoding = 'identity', contentType } = fields;
  return encoding === 'identity' && findNonGrpcHttpStatus(method, contentType) === undefined;
}

/**
 * Returns a consumer that discards the rest of a rejected request. It calls `onEnd` when the
 * request ends or is aborted.
 */
function discardRequest(stream: ServerStream, onEnd = (): void => undefined): StreamConsumer {
  return {
    onData: (bytes) => {
      stream.markConsumed(bytes.length);
    },
    onEnd,
    onAborted: onEnd,
  };
}

interface UnaryStreamOptions {
  readonly stream: ServerStream;
  /** Delays calls while the client has too many unread replies. */
  readonly flow: ReplyFlowControl;
  readonly budget: RequestBudget;
  readonly method: UnaryMethod;
  /** Limits the memory that tiny DATA frames use on this connection. */
  readonly fragments: FragmentBudget;
  /** Reports the name of the call's final gRPC status to the metrics. */
  readonly recordStatus: (code: string, isRedirected?: boolean) => void;
}

/**
 * Connects one HTTP/2 stream to a unary call: feeds it the request body, and sends its reply or
 * error.
 */
class UnaryStream implements StreamConsumer, UnaryResponder {
  readonly call: UnaryCall;
  private readonly stream: ServerStream;
  private readonly fragmentBudget: FragmentBudget;
  private readonly recordStatus: (code: string, isRedirected?: boolean) => void;
  /** The cost that this call has charged to the connection's fragment budget. */
  private chargedFragmentBytes = 0;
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
    this.stream.sendBody(frameMessage(message));
    this.stream.end(okTrailers);
  }

  sendError(error: KvError): void {
    this.recordStatus(toGrpcStatusName(error.code), isRedirect(error.code, error.fields));
    this.releaseFragmentBudget();
    this.stream.end(encodeErrorResponse(error));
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

function encodeErrorResponse(error: KvError): ReturnType<typeof encodeHeaderBlock> {
  return encodeHeaderBlock([
    [':status', '200'],
    ...Object.entries(buildErrorResponseHeaders(error)),
  ]);
}

function fragmentLimitError({ bytes: size, bytesMax: limit }: FragmentBudget): KvError {
  return new KvError(
    `tiny frames of unfinished requests hold ${size} bytes on this connection, the limit is ${limit}: send larger frames`,
    { code: 'KV_OVERLOADED', outcome: 'notApplied', limit, size },
  );
}

/**
 * Converts header fields to the object that `node:http2` sends, joining repeated fields (RFC 9110,
 * 5.3). The object has no prototype, because a header may be named `constructor`.
 */
function toOutgoingHeaders(head: RequestHead): OutgoingHttpHeaders {
  const headers = Object.create(null) as OutgoingHttpHeaders;
  for (const { name, value } of head.fields) {
    const earlier = headers[name];
    const separator = name === 'cookie' ? '; ' : ', ';
    headers[name] = earlier === undefined ? value : `${String(earlier)}${separator}${value}`;
  }
  return headers;
}
