/**
 * The library's endpoint: each call that a listener does not serve itself goes to a grpc-js server inside this
 * process, over an HTTP/2 session of the process with itself. So reflection, health,
 * most streams and admin calls keep their library, on the same port.
 */
import { constants, type ClientHttp2Stream } from 'node:http2';
import type { IncomingHttpHeaders, OutgoingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import { tmpdir } from 'node:os';
import type { Server } from '@grpc/grpc-js';
import { copyBytes, KiB, MiB } from '../../bytes.js';
import { KvError, messageOf } from '../../errors.js';
import { isOpen } from '../../router/rpc-permissions.js';
import { forwardedHeader } from '../../router/unary.js';
import { parseTimeoutMs } from '../../wire/grpc-frame.js';
import { identityHeader } from './entrance.js';
import type { GrpcServer } from './grpc-server.js';
import { InnerSession } from './inner-session.js';
import { RelayedRequest, type RelayedRequestOptions } from './relayed-request.js';
import { refusalFields } from './unary-call.js';
import { answerAtOnce } from './unary-endpoint.js';

const unavailableTrailers = {
  ':status': 200,
  'content-type': 'application/grpc+proto',
  'grpc-status': '14',
  'grpc-message': 'the node is shutting down',
} as const;

/** Headers that belong to one connection and must not travel to the next. */
function onward(headers: IncomingHttpHeaders): OutgoingHttpHeaders {
  const copy: OutgoingHttpHeaders = {};
  for (const name of Object.keys(headers)) copy[name] = headers[name];
  return copy;
}

/** Streams of one session. HTTP/2 has numbers for 2^30, and a session that runs out of them stays open. */
const sessionStreamsMax = 2 ** 29;

/** Who makes a call. */
export interface Origin {
  readonly identity: string;
  /** May not do everything: nodes may. */
  readonly isUser: boolean;
  /** The cluster requires a login, and the caller has none. */
  readonly isAnonymous?: boolean;
}

/** grpc-js keeps the milliseconds of a timeout in 32 bits, which hold 24 days. */
const timeoutHoursMax = 24 * 24;

/**
 * Streams of health and reflection beyond which callers without a login are refused. Evicted calls take some turns of
 * the event loop to close, and one turn can bring a thousand new ones on each connection.
 */
export const openStreamsMax = 2048;

export interface GrpcEndpointOptions extends Pick<GrpcServer, 'server' | 'openServer'> {
  /** Takes the sockets of the sessions if the directory for temporary files does not. */
  readonly dataDirectory?: string;
  readonly streamsMax?: number;
}

export class GrpcEndpoint {
  private readonly options: GrpcEndpointOptions;
  /** For each server, the session that takes new streams. */
  private readonly current = new Map<Server, InnerSession>();
  /** Also those that only finish their streams. */
  private readonly sessions = new Set<InnerSession>();

  constructor(options: GrpcEndpointOptions) {
    this.options = options;
  }

  /** Opens the sessions before the first call needs them. Throws KvError with the remedy. */
  open(): void {
    this.sessionWith(this.options.server);
    this.sessionWith(this.options.openServer);
  }

  /** Passes a stream through to grpc-js, both ways, with its end, trailers and cancellation. Throws as `request` does. */
  accept(
    stream: ServerHttp2Stream,
    headers: IncomingHttpHeaders,
    origin: Origin,
    limits: RelayedRequestOptions,
  ): void {
    stream.on('error', () => {
      // 'close' follows.
    });
    const inner = this.request(onward(headers), origin);
    if (inner === undefined) {
      stream.close(constants.NGHTTP2_PROTOCOL_ERROR);
      return;
    }
    const request = new RelayedRequest(limits, (error) => {
      this.cancel(inner);
      if (stream.closed || stream.destroyed) return;
      if (stream.headersSent) stream.close(constants.NGHTTP2_ENHANCE_YOUR_CALM);
      else answerAtOnce(stream, { ':status': 200, ...refusalFields(error) });
    });
    stream.on('close', () => {
      request.close();
      this.cancel(inner);
    });
    passRequest(stream, inner, request);
    passResponse(inner, stream);
    passEnd(inner, stream);
  }

  /**
   * The stream's other half, towards grpc-js. Undefined for headers that Node takes from a client and
   * does not send: `http2-settings`, or a second `content-type`. A client that sends them must not end
   * the process. Throws KvError for a malformed timeout, over `openStreamsMax`, and if no session can be opened.
   */
  request(
    headers: OutgoingHttpHeaders,
    { identity, isUser, isAnonymous = false }: Origin,
  ): ClientHttp2Stream | undefined {
    headers[identityHeader] = identity;
    if (isUser) headers[forwardedHeader] = undefined;
    const timeoutMs = parseTimeoutMs(headers['grpc-timeout']?.toString()) ?? 0;
    if (timeoutMs > timeoutHoursMax * 3_600_000) headers['grpc-timeout'] = `${timeoutHoursMax}H`;
    const { server, openServer } = this.options;
    const session = this.sessionWith(isOpen(String(headers[':path'])) ? openServer : server);
    if (isAnonymous && session.openStreams >= openStreamsMax)
      throw new KvError('too many calls without a login arrive at once: try again', {
        code: 'KV_OVERLOADED',
        outcome: 'notApplied',
      });
    try {
      return session.request(headers);
    } catch {
      return undefined;
    }
  }

  /** Ends a stream that `request` has returned, unless it has ended. */
  cancel(inner: ClientHttp2Stream): void {
    inner.unpipe();
    for (const session of this.sessions)
      if (session.client === inner.session) session.cancel(inner);
  }

  /** Streams in progress are cut; new ones are refused. */
  close(): void {
    for (const { client } of this.sessions) client.destroy();
    this.options.server.forceShutdown();
    this.options.openServer.forceShutdown();
  }

  private sessionWith(server: Server): InnerSession {
    const { openServer, dataDirectory, streamsMax = sessionStreamsMax } = this.options;
    const current = this.current.get(server);
    if (current !== undefined && current.streams >= streamsMax) current.client.close();
    if (current?.takesCalls === true) return current;
    try {
      const session: InnerSession = new InnerSession({
        server,
        windowBytes: server === openServer ? 16 * KiB : MiB,
        directories: dataDirectory === undefined ? [tmpdir()] : [tmpdir(), dataDirectory],
        onClosed: () => this.sessions.delete(session),
      });
      this.sessions.add(session);
      this.current.set(server, session);
      return session;
    } catch (cause) {
      throw new KvError(messageOf(cause), { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
    }
  }
}

function passRequest(
  stream: ServerHttp2Stream,
  inner: ClientHttp2Stream,
  request: RelayedRequest,
): void {
  stream.on('data', (piece: Buffer) => {
    if (!request.admit(piece) || !inner.writable) return;
    // A piece is a view of all that the socket has read with it, which a caller without a login must not keep.
    if (request.isOpen) inner.write(copyBytes(piece));
    else if (!inner.write(piece)) stream.pause();
  });
  inner.on('drain', () => stream.resume());
  inner.on('close', () => stream.resume());
  stream.on('end', () => {
    if (request.end() && !stream.aborted) inner.end();
  });
}

function passResponse(inner: ClientHttp2Stream, stream: ServerHttp2Stream): void {
  let trailers: IncomingHttpHeaders | undefined;
  inner.on('response', (headers, flags) => {
    if (stream.destroyed || stream.closed || stream.headersSent) return;
    if ((flags & constants.NGHTTP2_FLAG_END_STREAM) !== 0) {
      answerAtOnce(stream, onward(headers));
      return;
    }
    stream.respond(onward(headers), { waitForTrailers: true });
    stream.once('wantTrailers', () => {
      stream.sendTrailers(onward(trailers ?? { 'grpc-status': '13' }));
    });
    inner.pipe(stream);
  });
  inner.on('trailers', (received) => {
    trailers = received;
  });
}

/** The end of the inner stream becomes that of the client's; a stream that ended well is not also aborted. */
function passEnd(inner: ClientHttp2Stream, stream: ServerHttp2Stream): void {
  inner.on('error', () => {
    if (!stream.headersSent && !stream.destroyed && !stream.closed)
      stream.respond(unavailableTrailers, { endStream: true });
  });
  inner.on('close', () => {
    if (stream.closed || stream.destroyed || stream.writableEnded) return;
    if (!stream.headersSent) stream.respond(unavailableTrailers, { endStream: true });
    else stream.close(inner.rstCode === 0 ? constants.NGHTTP2_INTERNAL_ERROR : inner.rstCode);
  });
}
