/**
 * Proxies gRPC calls to a grpc-js server inside this process, over a loopback HTTP/2 session. The
 * listeners use it for every call that they do not serve themselves. Reflection, health, admin
 * calls and most streams can thus use the library and still share the client port.
 */
import { constants, type ClientHttp2Stream } from 'node:http2';
import type { IncomingHttpHeaders, OutgoingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import { tmpdir } from 'node:os';
import type { Server } from '@grpc/grpc-js';
import { copyBytes, KiB, MiB } from '../../../../bytes.js';
import { KvError, messageOf } from '../../../../errors.js';
import { isPublicRpc } from '../../../../router/rpc-permissions.js';
import { UnreadReplies, type CallMemory } from '../../../../router/call-memory.js';
import { forwardedHeader } from '../../../../router/unary.js';
import { parseTimeoutMs } from '../../../../wire/grpc-frame.js';
import { identityHeader } from '../../auth-interceptor.js';
import type { GrpcServer } from '../../grpc-js/grpc-js-server.js';
import { LoopbackSession } from './loopback-session.js';
import { RelayedRequest, type RelayedRequestOptions } from '../../grpc-js/request-guard.js';
import { buildErrorResponseHeaders } from '../../unary-call.js';
import { respondWithHeadersOnly } from '../../unary-endpoint.js';

const unavailableTrailers = {
  ':status': 200,
  'content-type': 'application/grpc+proto',
  'grpc-status': '14',
  'grpc-message': 'the node is shutting down',
} as const;

/** Copies received headers into a plain object that can be sent on another HTTP/2 session. */
function copyHeaders(headers: IncomingHttpHeaders): OutgoingHttpHeaders {
  const copy: OutgoingHttpHeaders = {};
  for (const name of Object.keys(headers)) copy[name] = headers[name];
  return copy;
}

/**
 * The number of streams after which a loopback session is replaced. HTTP/2 has ids for 2^30 client
 * streams, and a session that exhausts them stays open but unusable.
 */
const sessionStreamsMax = 2 ** 29;

/** Describes the caller of a relayed call. */
export interface CallOrigin {
  /** The caller's TLS identity, encoded for `identityHeader`. */
  readonly identity: string;
  /** True if the caller is a user with restricted permissions, as opposed to another node. */
  readonly isUser: boolean;
  /** True if the cluster requires authentication and the caller has not authenticated. */
  readonly isAnonymous?: boolean;
}

/** Timeouts are capped at 24 days, because grpc-js stores them as 32-bit milliseconds. */
const timeoutHoursMax = 24 * 24;

/**
 * Unauthenticated calls are rejected while this many health and reflection streams are open.
 * Eviction alone is not enough: an evicted call takes several event-loop ticks to close, and each
 * connection can open a thousand new calls per tick.
 */
export const publicStreamsMax = 2048;
/** A relay whose client does not read holds about this much: the upstream window, and the next reply. */
export const pausedRelayBytes = 2 * MiB;

export interface GrpcEndpointOptions extends Pick<GrpcServer, 'server' | 'publicServer'> {
  /**
   * The fallback location for the sessions' Unix sockets, used if the temporary directory is not
   * writable.
   */
  readonly dataDirectory?: string;
  /** The number of streams after which a loopback session is replaced. */
  readonly streamsMax?: number;
}

export class GrpcEndpoint {
  private readonly options: GrpcEndpointOptions;
  /** The session that currently accepts new streams, for each grpc-js server. */
  private readonly currentSessions = new Map<Server, LoopbackSession>();
  /** All open sessions, including replaced ones that are still finishing their streams. */
  private readonly sessions = new Set<LoopbackSession>();

  constructor(options: GrpcEndpointOptions) {
    this.options = options;
  }

  /**
   * Opens the loopback sessions before the first call needs them. Throws a KvError that names the
   * remedy.
   */
  open(): void {
    this.getSession(this.options.server);
    this.getSession(this.options.publicServer);
  }

  /**
   * Proxies a stream to grpc-js in both directions, including its end, trailers and cancellation.
   * Throws the same errors as `request`.
   */
  accept(
    stream: ServerHttp2Stream,
    headers: IncomingHttpHeaders,
    origin: CallOrigin,
    limits: RelayedRequestOptions,
  ): void {
    stream.on('error', () => {
      // Nothing to do here, because a 'close' event always follows.
    });
    const upstream = this.request(copyHeaders(headers), origin);
    if (upstream === undefined) {
      stream.close(constants.NGHTTP2_PROTOCOL_ERROR);
      return;
    }
    const request = new RelayedRequest(limits, (error) => {
      this.cancel(upstream);
      if (stream.closed || stream.destroyed) return;
      if (stream.headersSent) stream.close(constants.NGHTTP2_ENHANCE_YOUR_CALM);
      else respondWithHeadersOnly(stream, { ':status': 200, ...buildErrorResponseHeaders(error) });
    });
    stream.on('close', () => {
      request.close();
      this.cancel(upstream);
    });
    relayRequest(stream, upstream, request);
    relayResponse(upstream, stream);
    countUnreadReplies(upstream, stream, limits.terms.memory);
    relayClose(upstream, stream);
  }

  /**
   * Opens the upstream half of a proxied call. Returns undefined for headers that Node.js accepts
   * from a client but refuses to send, such as `http2-settings` or a second `content-type`; these
   * must not crash the process. Throws KvError for a malformed timeout, for too many
   * unauthenticated streams, and if no session can be opened.
   */
  request(
    headers: OutgoingHttpHeaders,
    { identity, isUser, isAnonymous = false }: CallOrigin,
  ): ClientHttp2Stream | undefined {
    headers[identityHeader] = identity;
    if (isUser) headers[forwardedHeader] = undefined;
    const timeoutMs = parseTimeoutMs(headers['grpc-timeout']?.toString()) ?? 0;
    if (timeoutMs > timeoutHoursMax * 3_600_000) headers['grpc-timeout'] = `${timeoutHoursMax}H`;
    const { server, publicServer } = this.options;
    const session = this.getSession(isPublicRpc(String(headers[':path'])) ? publicServer : server);
    if (isAnonymous && session.openStreams >= publicStreamsMax)
      throw new KvError('too many unauthenticated calls at once: try again', {
        code: 'KV_OVERLOADED',
        outcome: 'notApplied',
      });
    try {
      return session.request(headers);
    } catch {
      return undefined;
    }
  }

  /** Cancels a stream returned by `request`, unless it has already closed. */
  cancel(upstream: ClientHttp2Stream): void {
    upstream.unpipe();
    for (const session of this.sessions)
      if (session.client === upstream.session) session.cancel(upstream);
  }

  /** Shuts down the grpc-js servers and aborts all streams in progress. */
  close(): void {
    for (const { client } of this.sessions) client.destroy();
    this.options.server.forceShutdown();
    this.options.publicServer.forceShutdown();
  }

  private getSession(server: Server): LoopbackSession {
    const { publicServer, dataDirectory, streamsMax = sessionStreamsMax } = this.options;
    const current = this.currentSessions.get(server);
    if (current !== undefined && current.streams >= streamsMax) current.client.close();
    if (current?.acceptsCalls === true) return current;
    try {
      const session: LoopbackSession = new LoopbackSession({
        server,
        windowBytes: server === publicServer ? 16 * KiB : MiB,
        directories: dataDirectory === undefined ? [tmpdir()] : [tmpdir(), dataDirectory],
        onClosed: () => this.sessions.delete(session),
      });
      this.sessions.add(session);
      this.currentSessions.set(server, session);
      return session;
    } catch (cause) {
      throw new KvError(messageOf(cause), { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
    }
  }
}

function relayRequest(
  stream: ServerHttp2Stream,
  upstream: ClientHttp2Stream,
  request: RelayedRequest,
): void {
  stream.on('data', (chunk: Buffer) => {
    if (!request.admitChunk(chunk) || !upstream.writable) return;
    // Copy the chunk: it aliases the whole socket read buffer, which an unauthenticated caller must
    // not be able to keep alive.
    if (request.isPublic) upstream.write(copyBytes(chunk));
    else if (!upstream.write(chunk)) stream.pause();
  });
  upstream.on('drain', () => stream.resume());
  upstream.on('close', () => stream.resume());
  stream.on('end', () => {
    if (request.end() && !stream.aborted) upstream.end();
  });
}

function relayResponse(upstream: ClientHttp2Stream, stream: ServerHttp2Stream): void {
  let trailers: IncomingHttpHeaders | undefined;
  upstream.on('response', (headers, flags) => {
    if (stream.destroyed || stream.closed || stream.headersSent) return;
    if ((flags & constants.NGHTTP2_FLAG_END_STREAM) !== 0) {
      respondWithHeadersOnly(stream, copyHeaders(headers));
      return;
    }
    stream.respond(copyHeaders(headers), { waitForTrailers: true });
    stream.once('wantTrailers', () => {
      stream.sendTrailers(copyHeaders(trailers ?? { 'grpc-status': '13' }));
    });
    upstream.pipe(stream);
  });
  upstream.on('trailers', (received) => {
    trailers = received;
  });
}

/** Counts the stream against the node's memory while it waits for its client. */
function countUnreadReplies(
  upstream: ClientHttp2Stream,
  stream: ServerHttp2Stream,
  memory: CallMemory | undefined,
): void {
  let relayedBytes = 0;
  const unread = new UnreadReplies(memory, {
    flushedBytes: () => relayedBytes,
    // Unlike `close`, this does not wait for the queued replies.
    disconnect: (reason) => stream.destroy(new Error(reason)),
  });
  const update = (): void => {
    unread.set(stream.writableNeedDrain ? pausedRelayBytes : 0);
  };
  stream.on('drain', update).on('close', update);
  upstream.on('response', () => {
    upstream.on('data', ({ length }: Buffer) => {
      relayedBytes += length;
      update();
    });
  });
}

/**
 * Propagates a failure or early close of the upstream stream to the client's stream. A stream that
 * ended normally is left alone.
 */
function relayClose(upstream: ClientHttp2Stream, stream: ServerHttp2Stream): void {
  upstream.on('error', () => {
    if (!stream.headersSent && !stream.destroyed && !stream.closed)
      stream.respond(unavailableTrailers, { endStream: true });
  });
  upstream.on('close', () => {
    if (stream.closed || stream.destroyed || stream.writableEnded) return;
    if (!stream.headersSent) stream.respond(unavailableTrailers, { endStream: true });
    else stream.close(upstream.rstCode === 0 ? constants.NGHTTP2_INTERNAL_ERROR : upstream.rstCode);
  });
}
