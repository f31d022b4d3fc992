/**
 * The gRPC listener built on `node:http2` (`--http2 node`), and the helpers that it shares with the
 * default listener in lean-listener.ts. Unary KV calls take a fast path, and all other calls are
 * relayed to grpc-js.
 */
import {
  constants,
  createServer,
  type Http2Server,
  type Http2Session,
  type ServerHttp2Stream,
} from 'node:http2';
import type { AddressInfo, Server, ServerOpts, Socket } from 'node:net';
import { status as statusCodes } from '@grpc/grpc-js';
import { serviceDefinition } from '../../../../proto/definitions.js';
import { tlsRequiredMessage, type TlsPorts } from '../../../auth/accept.js';
import type { ConnectionBudget } from '../../../auth/connection-budget.js';
import { transactionPaths } from '../../../router/peer-forwarder.js';
import { clusterHeader } from '../../../router/cluster-guard.js';
import { hasRedirectDetail, toKvError } from '../../../wire/status.js';
import { AuthInterceptor, type ClosableConnection } from '../auth-interceptor.js';
import type { GrpcEndpoint } from '../lean/relay/relay.js';
import { ErrorCode, goawayFrame, settingsFrame } from '../../http2/frames.js';
import { TokenBucket, describeResetLimit } from '../../http2/limits.js';
import { RequestBudget } from '../request-budget.js';
import { closeForOverload, firstHeaderValue, UnaryEndpoint } from '../unary-endpoint.js';
import { forwardedHeader, type RpcEnvironment, type UnaryMethods } from '../../../router/unary.js';
import type { StreamMethods } from '../stream-methods.js';
import { WatchAllowance } from '../watch-allowance.js';
import { rpc } from '../../../wire/rpc.js';

/**
 * The rate limit for streams that a client resets. It is just below nghttp2's own limit (a burst of
 * 1,000, then 33 a second). At that limit nghttp2 sends GOAWAY, yet keeps accepting calls that it
 * has reported as not processed, and answers none of them.
 */
const streamResetRateLimit = { burst: 900, perSecond: 30 } as const;

/**
 * The options for client sockets. TCP keepalive detects dead clients, so that their connections are
 * released.
 */
export const socketOptions = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 60_000,
} as const;

export interface ClientListenerOptions {
  readonly host: string;
  /** The port to listen on. 0 selects any free port. */
  readonly port: number;
  /** The limits and services that all RPCs share. */
  readonly terms: RpcEnvironment;
  /** The methods served on the unary fast path. With an empty map, all calls go through grpc-js. */
  readonly unaryMethods: UnaryMethods;
  /**
   * The Pipeline handler, if `LeanListener` should serve that RPC itself instead of relaying it to
   * grpc-js.
   */
  readonly pipeline?: StreamMethods['pipeline'] | undefined;
  /** The KV.Watch handler, if `LeanListener` should also serve that RPC itself. */
  readonly watchKeys?: StreamMethods['watchKeys'] | undefined;
  /** The proxy to grpc-js, for the calls that the listener does not serve itself. */
  readonly grpcEndpoint: GrpcEndpoint;
  /**
   * A metrics hook, called when a call starts. The returned function is called with the name of the
   * call's final gRPC status, and with true if the client was redirected to another node.
   */
  readonly onCall: (
    path: string,
    isForwarded: boolean,
  ) => (code: string, isRedirected?: boolean) => void;
  /** The TLS settings. Without them the port accepts only plaintext. */
  readonly tls?: TlsPorts | undefined;
  /** The node's limit on open connections, shared by all its ports. */
  readonly budget?: ConnectionBudget;
}

/** A listening gRPC client port. */
export interface ListeningPort {
  readonly port: number;
  /** The number of open client connections. */
  readonly connections: number;
  readonly requestBudget: RequestBudget;
  /**
   * Stops listening, lets in-flight calls finish for up to `unreachableGraceMs`, and then closes the remaining
   * connections.
   */
  close(graceMs: number): Promise<void>;
}

interface OpenSession {
  /** Limits the rate at which this client may reset streams. */
  readonly resets: TokenBucket;
  readonly interceptor: AuthInterceptor;
  readonly watches: WatchAllowance;
}

export class ClientListener implements ListeningPort {
  readonly requestBudget: RequestBudget;
  private readonly server: Http2Server;
  /**
   * The server that owns the listening socket: `server` itself, or the TLS front end that passes
   * connections to it.
   */
  private readonly listeningServer: Server;
  private readonly sessions = new Map<Http2Session, OpenSession>();
  private readonly sockets = new Set<Socket>();
  private readonly options: ClientListenerOptions;

  private constructor(options: ClientListenerOptions) {
    this.options = options;
    this.requestBudget = new RequestBudget(options.terms);
    this.server = createServer({
      ...socketOptions,
      settings: {
        initialWindowSize: 1024 * 1024,
        maxConcurrentStreams: options.terms.limits.streamsMax,
      },
      // The memory in MiB that nghttp2 may use per connection. Above it, new streams are refused.
      maxSessionMemory: 128,
    });
    this.listeningServer = createListeningServer(this.server, options, socketOptions);
    this.registerServerHandlers();
  }

  /**
   * Creates the listener and binds its port. If the port is in use, rejects with a message that
   * names the address and the remedy.
   */
  static async open(options: ClientListenerOptions): Promise<ClientListener> {
    const listener = new ClientListener(options);
    await listen(listener.listeningServer, options);
    return listener;
  }

  get port(): number {
    // The cast is safe, because a listening TCP server always has an AddressInfo.
    return (this.listeningServer.address() as AddressInfo).port;
  }

  get connections(): number {
    return this.sessions.size;
  }

  async close(graceMs: number): Promise<void> {
    await new Promise<void>((resolve) => {
      const cancel = this.options.terms.clock.after(graceMs, () => {
        // Destroy the sockets, not the sessions. Destroying a session ends its streams with
        // NO_ERROR, which gRPC clients report as an internal error.
        for (const socket of this.sockets) socket.destroy();
      });
      this.listeningServer.close(() => {
        cancel();
        resolve();
      });
      for (const session of this.sessions.keys()) session.close();
    });
    this.options.grpcEndpoint.close();
  }

  private registerServerHandlers(): void {
    const { terms, unaryMethods, grpcEndpoint, onCall } = this.options;
    const budget = this.requestBudget;
    const unaryEndpoint = new UnaryEndpoint(terms, budget);
    this.server.on('connection', (socket: Socket) => {
      this.sockets.add(socket);
      socket.on('close', () => this.sockets.delete(socket));
    });
    this.server.on('session', (session) => {
      this.sessions.set(session, {
        resets: new TokenBucket(streamResetRateLimit, terms.clock),
        interceptor: new AuthInterceptor(terms, session.socket, toClosableConnection(session)),
        watches: new WatchAllowance((extra) => {
          session.settings({ maxConcurrentStreams: terms.limits.streamsMax + extra });
        }),
      });
      session.setLocalWindowSize(8 * 1024 * 1024);
      session.on('error', () => {
        // Ignore connection errors here, because each call on the connection ends through its own
        // stream.
      });
      session.on('close', () => {
        this.sessions.delete(session);
      });
    });
    this.server.on('stream', (stream, headers) => {
      const path = headers[':path'] ?? '';
      const recordStatus = onCall(path, headers[forwardedHeader] !== undefined);
      const { session } = stream;
      stream.once('close', () => {
        recordStatus(
          getSentStatus(stream),
          hasRedirectDetail(stream.sentTrailers ?? stream.sentHeaders),
        );
        if (stream.rstCode !== constants.NGHTTP2_NO_ERROR) this.countReset(session);
      });
      const interceptor = session && this.sessions.get(session)?.interceptor;
      // The connection has already closed.
      if (interceptor === undefined) return;
      const incoming = {
        path,
        cluster: firstHeaderValue(headers[clusterHeader]),
        authorization: headers.authorization,
      };
      try {
        const access = interceptor.authorize(incoming);
        const method = unaryMethods.get(path);
        const reauthorize = access && (() => interceptor.authorize(incoming));
        if (method !== undefined) {
          unaryEndpoint.accept(stream, headers, method, { access, reauthorize });
          return;
        }
        if (path === rpc.watch.path) this.countWatch(stream);
        const isAnonymous = interceptor.isAnonymous(incoming);
        const origin = {
          identity: interceptor.identity,
          isUser: access !== undefined,
          isAnonymous,
        };
        grpcEndpoint.accept(stream, headers, origin, { terms, budget, path, isAnonymous });
      } catch (error) {
        unaryEndpoint.rejectCall(stream, path, toKvError(error));
      }
    });
  }

  private countWatch(stream: ServerHttp2Stream): void {
    const watches = stream.session && this.sessions.get(stream.session)?.watches;
    watches?.onWatchOpened();
    stream.once('close', () => watches?.onWatchClosed());
  }

  /**
   * Counts a stream reset, and closes the connection if it exceeds the rate limit. Resets by the
   * server count too, because the client usually caused them.
   */
  private countReset(session: Http2Session | undefined): void {
    // Do not count the streams that are reset because their connection has closed.
    if (session === undefined || session.destroyed) return;
    if (this.sessions.get(session)?.resets.take() !== false) return;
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

/** The HTTP/2 frames that tell a plaintext client that this port requires TLS. */
const tlsRequiredFrames = Buffer.concat([
  settingsFrame([]),
  goawayFrame(0, ErrorCode.INADEQUATE_SECURITY, tlsRequiredMessage),
]);

/**
 * Returns the server that should listen on the port: a TLS front end for `server`, or `server`
 * itself without TLS.
 */
export function createListeningServer(
  server: Server,
  { tls, budget }: ClientListenerOptions,
  sockets: ServerOpts,
): Server {
  const terms = {
    sockets,
    callers: 'anyone',
    protocols: ['h2'],
    refusal: tlsRequiredFrames,
  } as const;
  const listeningServer = tls?.createListener(server, terms) ?? server;
  budget?.watch(listeningServer);
  return listeningServer;
}

/**
 * Binds the server. If the port is in use, rejects with a message that names the address and the
 * remedy.
 */
export function listen(
  server: Server,
  { host, port }: { readonly host: string; readonly port: number },
): Promise<void> {
  return new Promise((resolve, reject) => {
    // Keep this listener attached, so that a later accept error, such as running out of file
    // descriptors, does not crash the process.
    server.on('error', (error: NodeJS.ErrnoException) => {
      reject(error.code === 'EADDRINUSE' ? portInUseError(host, port, error) : error);
    });
    server.listen({ host, port, backlog: 1024 }, resolve);
  });
}

/**
 * Maps RPC paths to metric labels. Only known methods get a label, so that clients cannot create
 * arbitrary label values.
 */
const methodLabelsByPath: ReadonlyMap<string, string> = new Map([
  ...[serviceDefinition('KV'), serviceDefinition('Admin'), serviceDefinition('Backup')]
    .flatMap((service) => Object.values(service))
    .map(({ path }) => [path, path.slice(path.lastIndexOf('/') + 1)] as const),
  ...Object.values(transactionPaths).map(
    (path) => [path, `Txn${path.slice(path.lastIndexOf('/') + 1)}`] as const,
  ),
]);

export function toMethodLabel(path: string): string {
  return methodLabelsByPath.get(path) ?? 'other';
}

/**
 * Returns the name of the gRPC status sent on a stream. A stream without a status was cancelled by
 * the client.
 */
function getSentStatus({ sentHeaders, sentTrailers }: ServerHttp2Stream): string {
  const code = sentTrailers?.['grpc-status'] ?? sentHeaders?.['grpc-status'];
  return code === undefined ? 'CANCELLED' : (statusCodes[Number(code)] ?? 'UNKNOWN');
}

function portInUseError(host: string, port: number, cause: Error): Error {
  return new Error(
    `client address ${host}:${port} is in use by another process: ` +
      'stop it, or choose another port with --client-address',
    { cause },
  );
}
