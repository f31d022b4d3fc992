/**
 * The client port of `--http2 node`, and what the lean one shares with it. Unary KV calls go the short way, all
 * else through grpc-js.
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
import { serviceDefinition } from '../../../proto/definitions.js';
import { tlsRequiredMessage, type TlsPorts } from '../../auth/accept.js';
import type { ConnectionBudget } from '../../auth/connection-budget.js';
import { clusterHeader } from '../../router/cluster-guard.js';
import { toKvError } from '../../wire/status.js';
import { Entrance, type ClosableConnection } from './entrance.js';
import type { GrpcEndpoint } from './grpc-endpoint.js';
import { ErrorCode, goawayFrame, settingsFrame } from '../http2/frames.js';
import { Allowance, tooManyResets } from '../http2/limits.js';
import { RequestBudget } from './request-budget.js';
import { endCalmly, single, UnaryEndpoint } from './unary-endpoint.js';
import type { RpcEnvironment, UnaryMethods } from '../../router/unary.js';
import type { StreamMethods } from './stream-methods.js';

/**
 * Calls that a client gives up. Just below nghttp2's own limit (1,000 and 33 a second), at which it says
 * goodbye, keeps taking calls that the client is told were not taken, and answers none.
 */
const resetsMax = { burst: 900, perSecond: 30 } as const;

/** The system asks silent clients for a sign of life: places of those that are gone become free. */
export const socketOptions = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 60_000,
} as const;

export interface ClientListenerOptions {
  readonly host: string;
  /** 0: any free port. */
  readonly port: number;
  readonly terms: RpcEnvironment;
  /** Served by the unary endpoint; an empty map sends everything through grpc-js. */
  readonly unaryMethods: UnaryMethods;
  /** Served by the lean listener itself; undefined: through grpc-js. */
  readonly pipeline?: StreamMethods['pipeline'] | undefined;
  readonly grpcEndpoint: GrpcEndpoint;
  /** For metrics: a call begins; what it returns is called with its gRPC status, by name. */
  readonly onCall: (path: string) => (code: string) => void;
  /** Left out: the port takes no TLS. */
  readonly tls?: TlsPorts | undefined;
  readonly budget?: ConnectionBudget;
}

/** A client port that listens. */
export interface OpenPort {
  readonly port: number;
  readonly connections: number;
  readonly requestBudget: RequestBudget;
  /** Stops listening, lets calls in flight end for `graceMs`, then cuts the rest. */
  close(graceMs: number): Promise<void>;
}

interface OpenSession {
  /** What is left of the calls that its client may give up. */
  readonly resets: Allowance;
  readonly entrance: Entrance;
}

export class ClientListener implements OpenPort {
  readonly requestBudget: RequestBudget;
  private readonly server: Http2Server;
  /** Listens: `server`, or one in front of it. */
  private readonly front: Server;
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
      // MiB that nghttp2 may hold for one connection; above it new streams are refused.
      maxSessionMemory: 128,
    });
    this.front = clientFront(this.server, options, socketOptions);
    this.accept();
  }

  /** Listens. Rejects when the port is taken, with the address and the remedy in the message. */
  static async open(options: ClientListenerOptions): Promise<ClientListener> {
    const listener = new ClientListener(options);
    await listen(listener.front, options);
    return listener;
  }

  get port(): number {
    // A TCP server that listens has an AddressInfo, never a path.
    return (this.front.address() as AddressInfo).port;
  }

  get connections(): number {
    return this.sessions.size;
  }

  async close(graceMs: number): Promise<void> {
    await new Promise<void>((resolve) => {
      const cancel = this.options.terms.clock.after(graceMs, () => {
        // Not the sessions: these would end each stream without an error, which is one to gRPC.
        for (const socket of this.sockets) socket.destroy();
      });
      this.front.close(() => {
        cancel();
        resolve();
      });
      for (const session of this.sessions.keys()) session.close();
    });
    this.options.grpcEndpoint.close();
  }

  private accept(): void {
    const { terms, unaryMethods, grpcEndpoint, onCall } = this.options;
    const budget = this.requestBudget;
    const unaryEndpoint = new UnaryEndpoint(terms, budget);
    this.server.on('connection', (socket: Socket) => {
      this.sockets.add(socket);
      socket.on('close', () => this.sockets.delete(socket));
    });
    this.server.on('session', (session) => {
      this.sessions.set(session, {
        resets: new Allowance(resetsMax, terms.clock),
        entrance: new Entrance(terms, session.socket, closableOf(session)),
      });
      session.setLocalWindowSize(8 * 1024 * 1024);
      session.on('error', () => {
        // A broken connection; its calls end through their streams.
      });
      session.on('close', () => {
        this.sessions.delete(session);
      });
    });
    this.server.on('stream', (stream, headers) => {
      const path = headers[':path'] ?? '';
      const ended = onCall(path);
      const { session } = stream;
      stream.once('close', () => {
        ended(codeOf(stream));
        if (stream.rstCode !== constants.NGHTTP2_NO_ERROR) this.countReset(session);
      });
      const entrance = session && this.sessions.get(session)?.entrance;
      // The connection is gone already.
      if (entrance === undefined) return;
      const arrival = {
        path,
        cluster: single(headers[clusterHeader]),
        authorization: headers.authorization,
      };
      try {
        const access = entrance.enter(arrival);
        const method = unaryMethods.get(path);
        const accessNow = access && (() => entrance.enter(arrival));
        if (method !== undefined) {
          unaryEndpoint.accept(stream, headers, method, { access, accessNow });
          return;
        }
        const isAnonymous = entrance.isAnonymous(arrival);
        const origin = { identity: entrance.identity, isUser: access !== undefined, isAnonymous };
        grpcEndpoint.accept(stream, headers, origin, { terms, budget, path, isAnonymous });
      } catch (error) {
        unaryEndpoint.refuse(stream, path, toKvError(error));
      }
    });
  }

  /** Also of calls that this side gave up: a mistake of the client, mostly. */
  private countReset(session: Http2Session | undefined): void {
    // When a connection has ended, its other streams end too.
    if (session === undefined || session.destroyed) return;
    if (this.sessions.get(session)?.resets.take() !== false) return;
    endCalmly(session, tooManyResets(resetsMax));
  }
}

function closableOf(session: Http2Session): ClosableConnection {
  let writtenBytes = 0;
  return {
    leave: () => {
      session.close();
    },
    destroy: () => {
      session.destroy();
    },
    // A busy session nearly always has frames in its queue, so it must also have written nothing since the last look.
    isCongested: () => {
      if (session.destroyed) return false;
      const before = writtenBytes;
      writtenBytes = session.socket.bytesWritten;
      return writtenBytes === before && (session.state.outboundQueueSize ?? 0) > 0;
    },
  };
}

const refusal = Buffer.concat([
  settingsFrame([]),
  goawayFrame(0, ErrorCode.INADEQUATE_SECURITY, tlsRequiredMessage),
]);

/** The server that listens for `server`: itself, if the port takes no TLS. */
export function clientFront(
  server: Server,
  { tls, budget }: ClientListenerOptions,
  sockets: ServerOpts,
): Server {
  const terms = { sockets, callers: 'anyone', protocols: ['h2'], refusal } as const;
  const front = tls?.createListener(server, terms) ?? server;
  budget?.watch(front);
  return front;
}

/** Rejects when the port is taken, with the address and the remedy in the message. */
export function listen(
  server: Server,
  { host, port }: { readonly host: string; readonly port: number },
): Promise<void> {
  return new Promise((resolve, reject) => {
    // Stays: a connection that cannot be accepted (no file descriptors) must not end the process.
    server.on('error', (error: NodeJS.ErrnoException) => {
      reject(error.code === 'EADDRINUSE' ? portInUse(host, port, error) : error);
    });
    server.listen({ host, port, backlog: 1024 }, resolve);
  });
}

/** What a client asks for is not for it to name: metrics know the methods that there are. */
const methodNames: ReadonlyMap<string, string> = new Map(
  [serviceDefinition('KV'), serviceDefinition('Admin'), serviceDefinition('Backup')]
    .flatMap((service) => Object.values(service))
    .map(({ path }) => [path, path.slice(path.lastIndexOf('/') + 1)]),
);

export function methodName(path: string): string {
  return methodNames.get(path) ?? 'other';
}

/** Without a status the client has gone before its answer. */
function codeOf({ sentHeaders, sentTrailers }: ServerHttp2Stream): string {
  const code = sentTrailers?.['grpc-status'] ?? sentHeaders?.['grpc-status'];
  return code === undefined ? 'CANCELLED' : (statusCodes[Number(code)] ?? 'UNKNOWN');
}

function portInUse(host: string, port: number, cause: Error): Error {
  return new Error(
    `client address ${host}:${port} is in use by another process: ` +
      'stop it, or choose another port with --client-address',
    { cause },
  );
}
