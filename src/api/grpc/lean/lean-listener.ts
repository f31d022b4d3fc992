/**
 * The default gRPC listener, built on the project's own HTTP/2 implementation in `api/http2/`, which
 * creates far fewer objects and events than `node:http2`. The method table alone decides whether it
 * serves a call itself or relays it to grpc-js.
 */
import { createServer, type Server, type Socket } from 'node:net';
import type { OutgoingHttpHeaders } from 'node:http2';
import { status as statusCodes } from '@grpc/grpc-js';
import type { UserPermissions } from '../../../auth/access.js';
import type { KvError } from '../../../runtime/errors.js';
import { systemClock } from '../../../runtime/clock.js';
import { AcceptBatch } from '../../../wire/accept-batch.js';
import { rpc } from '../../../wire/rpc.js';
import { toGrpcStatusName, toKvError, toStatusTrailers } from '../../../wire/status.js';
import { Slab } from '../../http2/frame-sender.js';
import { ErrorCode } from '../../http2/frames.js';
import { encodeHeaderBlock } from '../../http2/hpack-encoder.js';
import { defaultHttp2Limits, type Http2Limits } from '../../http2/limits.js';
import type { RequestHead } from '../../http2/request-head.js';
import { ServerConnection, type StreamHandler } from '../../http2/server-connection.js';
import type { ServerStream, StreamConsumer } from '../../http2/server-stream.js';
import type { Refusal } from '../../http2/skipped-streams.js';
import { AuthInterceptor } from '../auth-interceptor.js';
import { findNonGrpcHttpStatus } from '../call-status.js';
import type { GrpcJsServer } from '../grpc-js/grpc-js-server.js';
import type { AdmittedCall } from '../grpc-js/handlers.js';
import {
  createListeningServer,
  socketOptions,
  type Listener,
  type ListenerOptions,
} from '../listener.js';
import type { StreamRow } from '../method-table.js';
import { ReplyFlowControl } from '../reply-flow.js';
import { adaptErrorToAttempt, type CallAttempt } from '../retried-call.js';
import { isBidirectional } from '../stream-methods.js';
import { isLongLivedCall, StreamAllowance } from '../stream-allowance.js';
import { extractGrpcCallHeaders, type GrpcCallHeaders } from './call-fields.js';
import { refuseEarly } from './early-refusal.js';
import { FragmentBudget } from './fragment-budget.js';
import { encodeTrailersOnlyResponse } from './header-blocks.js';
import { InputPacer } from './input-pacer.js';
import { MessageStream } from './message-stream.js';
import { Relay } from './relay/relay.js';
import { StreamRelay } from './relay/stream-relay.js';
import { UnaryStream } from './unary-stream.js';
import { enableSharedReads } from '../../../wire/shared-reads.js';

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
  readonly allowance: StreamAllowance;
}

interface AuthorizedCall {
  readonly stream: ServerStream;
  readonly incoming: GrpcCallHeaders;
  readonly access: UserPermissions | undefined;
  /** Reports the name of the call's final gRPC status to the metrics. */
  readonly recordStatus: (code: string) => void;
}

export class LeanListener implements Listener {
  readonly server: Server;
  private readonly open = new Set<ServerConnection>();
  private readonly options: ListenerOptions;
  private readonly grpcJs: GrpcJsServer;
  private readonly relay: Relay;
  private readonly limits: Http2Limits;
  /** The allocator for outgoing frames, shared by all connections. */
  private readonly slab = new Slab();
  private readonly pacer = new InputPacer(systemClock);

  constructor(options: ListenerOptions, grpcJs: GrpcJsServer) {
    this.options = options;
    this.grpcJs = grpcJs;
    this.relay = new Relay(grpcJs, options);
    const { streamsMax } = options.terms.limits;
    this.limits = { ...defaultHttp2Limits, streamsMax };
    const sockets = { ...socketOptions, highWaterMark: socketBufferBytes };
    const batch = new AcceptBatch(systemClock);
    const server = createServer(sockets, (socket) => {
      enableSharedReads(socket);
      batch.add(socket);
      this.acceptConnection(socket);
    });
    this.server = createListeningServer(server, options, sockets);
  }

  get connections(): number {
    return this.open.size;
  }

  sendGoaway(): void {
    for (const connection of this.open) connection.beginGracefulShutdown();
  }

  destroyConnections(): void {
    for (const connection of this.open) connection.destroy();
  }

  release(): void {
    this.relay.close();
  }

  private acceptConnection(socket: Socket): void {
    const fragments = new FragmentBudget(fragmentBytesMax);
    const flow: ReplyFlowControl = new ReplyFlowControl(this.options.terms, {
      flushedBytes: () => connection.flushedBytes,
      disconnect: (reason) => {
        connection.closeForOverload(reason);
      },
    });
    const allowance = new StreamAllowance((extra) => {
      connection.raiseStreamLimit(this.limits.streamsMax + extra);
    });
    const connection: ServerConnection = new ServerConnection({
      socket,
      clock: this.options.terms.clock,
      limits: this.limits,
      slab: this.slab,
      deferInput: (chunk) => this.pacer.defer(socket, chunk),
      onRequest: (head) => this.onRequest(head, { fragments, flow, interceptor, allowance }),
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

  /** Checks the headers of a new call, and then refuses it or returns the handler of its stream. */
  private onRequest(head: RequestHead, context: ConnectionContext): Refusal | StreamHandler {
    this.pacer.countCall();
    const incoming = extractGrpcCallHeaders(head);
    const recordStatus = this.options.onCall(head.path, incoming.forwarded);
    let access: UserPermissions | undefined;
    try {
      access = context.interceptor.authorize(incoming);
    } catch (error) {
      return (stream) => this.rejectCall(stream, incoming, toKvError(error), recordStatus);
    }
    const httpStatus = findNonGrpcHttpStatus(head.method, incoming.contentType);
    if (httpStatus !== undefined) {
      // Metrics count every call that ends without a gRPC status as cancelled.
      recordStatus('CANCELLED');
      return (stream) => {
        stream.end(encodeHeaderBlock([[':status', String(httpStatus)]]));
        return discardRequest(stream);
      };
    }
    const refusal = refuseEarly(incoming, context.flow);
    if (refusal === undefined)
      return (stream) => this.serveCall(head, { stream, incoming, access, recordStatus }, context);
    recordStatus('RESOURCE_EXHAUSTED');
    return refusal;
  }

  private serveCall(
    head: RequestHead,
    { stream, incoming, access, recordStatus }: AuthorizedCall,
    context: ConnectionContext,
  ): StreamConsumer {
    const { fragments, flow, interceptor } = context;
    const { methods, requestBudget: budget } = this.options;
    if (isLongLivedCall(head.path)) {
      const [removeCall, recordInMetrics] = [context.allowance.addCall(), recordStatus];
      recordStatus = (...status) => {
        removeCall();
        recordInMetrics(...status);
      };
    }
    const method = methods.get(head.path);
    if (method?.servedBy !== 'lean')
      return this.relayToGrpcJs(head, { stream, incoming, access, recordStatus }, context);
    if (method.kind !== 'unary')
      return this.serveStream(method, { stream, incoming, access, recordStatus }, context);
    const unary = new UnaryStream({ stream, flow, budget, method, fragments, recordStatus });
    unary.call.begin({
      path: head.path,
      timeout: incoming.timeout,
      encoding: incoming.encoding,
      forwarded: incoming.forwarded,
      previousAttempts: incoming.previousAttempts,
      access,
      reauthorize: access && (() => interceptor.authorize(incoming)),
    });
    return unary;
  }

  private serveStream(
    method: StreamRow,
    { stream, incoming, recordStatus }: AuthorizedCall,
    { interceptor }: ConnectionContext,
  ): StreamConsumer {
    const isWatch = incoming.path === rpc.watch.path;
    return new MessageStream({
      stream,
      incoming,
      method,
      isWatch,
      listener: this.options,
      reauthorize: () => interceptor.authorize(incoming),
      recordStatus,
    });
  }

  private relayToGrpcJs(
    head: RequestHead,
    { stream, incoming, access, recordStatus }: AuthorizedCall,
    { fragments, flow, interceptor }: ConnectionContext,
  ): StreamConsumer {
    const { relay, options: listener } = this;
    const headers = toOutgoingHeaders(head);
    let [relayed, release]: [StreamRelay?, (() => void)?] = [];
    const call: AdmittedCall = {
      ...incoming,
      access,
      flow,
      startedMs: listener.terms.clock.monotonicMs(),
      isAnonymous: interceptor.isAnonymous(incoming),
      reauthorize: () => interceptor.authorize(incoming),
      reset: () => relayed?.reset(),
    };
    const onStatus = (status: string | undefined): void => {
      release?.();
      recordStatus(status === undefined ? 'CANCELLED' : (statusCodes[Number(status)] ?? 'UNKNOWN'));
    };
    try {
      release = this.grpcJs.admit(call, headers);
      const upstream = relay.request(headers, call.isAnonymous);
      if (upstream !== undefined)
        relayed = new StreamRelay({ stream, upstream, relay, listener, call, fragments, onStatus });
    } catch (error) {
      release?.();
      return this.rejectCall(stream, incoming, toKvError(error), recordStatus);
    }
    if (relayed !== undefined) return relayed;
    onStatus(undefined);
    stream.reset(ErrorCode.PROTOCOL_ERROR);
    return discardRequest(stream);
  }

  private rejectCall(
    stream: ServerStream,
    call: CallAttempt,
    error: KvError,
    recordStatus: (code: string) => void,
  ): StreamConsumer {
    recordStatus(toGrpcStatusName(error));
    const send = (): void => {
      stream.end(encodeTrailersOnlyResponse(toStatusTrailers(adaptErrorToAttempt(error, call))));
    };
    if (!isBidirectional(call.path))
      return discardRequest(stream, this.options.requestBudget.deferRejection(send));
    send();
    return discardRequest(stream);
  }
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
