/**
 * The grpc-js side of the gRPC port: every row of the method table, health and reflection. It binds
 * no port. A listener authorizes each call, announces it with `admit`, and then either relays it
 * over a connection (`createInjector`) or hands over its stream (`serveStream`).
 */
import { EventEmitter } from 'node:events';
import type { IncomingHttpHeaders, OutgoingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import {
  Server,
  ServerCredentials,
  ServerInterceptingCall,
  type ConnectionInjector,
  type Metadata,
  type ServerInterceptor,
} from '@grpc/grpc-js';
import { isPublicRpc } from '../../../router/admission/rpc-permissions.js';
import { TransientMap } from '../../../runtime/transient-map.js';
import { parseTimeoutMs } from '../../../wire/grpc-frame.js';
import type { ListenerOptions } from '../listener.js';
import type { MethodTable } from '../method-table.js';
import { getMessageBytesMax } from '../stream-methods.js';
import { registerMethod, toGrpcJsStatus, type AdmittedCall } from './handlers.js';
import { Health } from './health.js';
import { HealthWatches, healthWatchPath } from './health-watches.js';
import { addReflection } from './reflection.js';
import { publicMessageBytesMax } from './request-guard.js';

/** The internal header that names the `AdmittedCall`. A value that a client sends is overwritten. */
export const callHeader = 'x-quorate-call';

/** Timeouts are capped at 24 days, because grpc-js stores them as 32-bit milliseconds. */
const timeoutHoursMax = 24 * 24;

export class GrpcJsServer {
  readonly health = new Health();
  readonly healthWatches = new HealthWatches();
  private readonly methods: MethodTable;
  /** The size limit of a message, unless its RPC is public or has a higher limit. */
  private readonly messageBytesMax: number;
  /** grpc-js has one size limit per server, so there is a server for each limit. */
  private readonly serversByLimit = new Map<number, Server>();
  private readonly http2Servers = new Map<Server, EventEmitter>();
  private readonly admittedCalls = new TransientMap<string, AdmittedCall>();
  private admittedCount = 0;

  constructor({
    methods,
    terms,
    requestBudget,
  }: Pick<ListenerOptions, 'methods' | 'terms' | 'requestBudget'>) {
    this.methods = methods;
    this.messageBytesMax = getMessageBytesMax(terms.limits);
    const host = { terms, requestBudget, findCall: this.findCall };
    for (const [path, row] of methods) registerMethod(this.findServer(path), path, row, host);
    const publicServer = this.getServer(publicMessageBytesMax);
    this.health.update(false, []);
    this.health.addTo(publicServer);
    addReflection(publicServer);
  }

  /**
   * Announces a call, and adapts its headers for grpc-js. Returns the function to call when its
   * stream has ended. Throws KvError if its timeout is malformed, or if there are too many health watches.
   */
  admit(call: AdmittedCall, headers: OutgoingHttpHeaders): () => void {
    const timeoutMs = parseTimeoutMs(call.timeout) ?? 0;
    // `UnaryCall` and `StreamingCall` enforce their own deadlines, and can report the outcome.
    if ((this.methods.get(call.path)?.kind ?? 'admin') !== 'admin')
      headers['grpc-timeout'] = undefined;
    else if (timeoutMs > timeoutHoursMax * 3_600_000)
      headers['grpc-timeout'] = `${timeoutHoursMax}H`;
    if (call.path === healthWatchPath) this.healthWatches.add(call);
    const id = String(++this.admittedCount);
    headers[callHeader] = id;
    this.admittedCalls.set(id, call);
    return () => {
      this.admittedCalls.delete(id);
      if (call.path === healthWatchPath) this.healthWatches.remove(call);
    };
  }

  findServer(path: string): Server {
    if (isPublicRpc(path)) return this.getServer(publicMessageBytesMax);
    return this.getServer(
      Math.max(this.messageBytesMax, this.methods.get(path)?.messageBytesMax ?? 0),
    );
  }

  /** Serves the stream of an admitted call as if grpc-js had accepted its connection. */
  serveStream(stream: ServerHttp2Stream, headers: IncomingHttpHeaders): void {
    const server = this.findServer(headers[':path'] ?? '');
    const http2Server = this.http2Servers.get(server) ?? createInjector(server).http2Server;
    this.http2Servers.set(server, http2Server);
    http2Server.emit('stream', stream, headers);
  }

  close(): void {
    for (const server of this.serversByLimit.values()) server.forceShutdown();
  }

  private getServer(messageBytesMax: number): Server {
    const server =
      this.serversByLimit.get(messageBytesMax) ??
      new Server({
        'grpc.max_receive_message_length': messageBytesMax,
        'grpc.max_send_message_length': -1,
        'grpc.enable_channelz': 0,
        interceptors: [this.allowRejection],
      });
    this.serversByLimit.set(messageBytesMax, server);
    return server;
  }

  private readonly findCall = (metadata: Metadata): AdmittedCall | undefined =>
    this.admittedCalls.get(String(metadata.get(callHeader)[0]));

  /**
   * Lets the listener end a call whose request is incomplete. grpc-js would still run the handler
   * when the request of an ended call completes, so the interceptor withholds that event.
   */
  private readonly allowRejection: ServerInterceptor = (_method, call) => {
    let hasEnded = false;
    return new ServerInterceptingCall(call, {
      start: (listen) => {
        listen({
          onReceiveMetadata: (metadata, next) => {
            const admitted = this.findCall(metadata);
            if (admitted !== undefined)
              admitted.sendStatus = (status) => {
                hasEnded = true;
                call.sendStatus(toGrpcJsStatus(status));
              };
            next(metadata);
          },
          onReceiveHalfClose: (next) => {
            if (!hasEnded) next();
          },
          onCancel: () => {
            hasEnded = true;
          },
        });
      },
    });
  };
}

/**
 * Creates a connection injector, and returns it with the HTTP/2 server that grpc-js has created for
 * it. This reads a private field, so package.json pins the version of grpc-js.
 */
export function createInjector(server: Server): {
  readonly injector: ConnectionInjector;
  readonly http2Server: EventEmitter;
} {
  const injector = server.createConnectionInjector(ServerCredentials.createInsecure());
  const servers: unknown = Reflect.get(server, 'http2Servers');
  const http2Server: unknown = servers instanceof Map ? [...servers.keys()].at(-1) : undefined;
  if (http2Server instanceof EventEmitter) return { injector, http2Server };
  throw new Error('this version of @grpc/grpc-js has no field http2Servers');
}
