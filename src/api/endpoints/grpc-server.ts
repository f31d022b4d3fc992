/**
 * The grpc-js server behind the library's endpoint: streams, admin calls, health, reflection, and the
 * unary KV calls as well (for clients whose calls are sent this way by configuration, and so that
 * one contract suite can run over both endpoints).
 */
import {
  Metadata,
  Server,
  type handleUnaryCall,
  type MethodDefinition,
  type ServerDuplexStream,
  type ServerUnaryCall,
  type ServerWritableStream,
  type ServiceDefinition,
  type UntypedServiceImplementation,
} from '@grpc/grpc-js';
import { serviceDefinition } from '../../../proto/definitions.js';
import type {
  BatchReply,
  BatchRequest,
  ScanReply,
  ScanRequest,
  WatchRequest,
} from '../../../proto/messages.js';
import { Caller, type UserPermissions, type AccessControl } from '../../auth/access.js';
import type { Clock } from '../../observe/clock.js';
import { checkCall } from '../../router/rpc-permissions.js';
import type { Deadlines, Expiring } from '../../router/deadlines.js';
import { decodeBatch, encodeBatchReply } from '../../wire/exact-ids.js';
import { identityHeader, identityIn } from './entrance.js';
import { readRequests } from './read-requests.js';
import { Health } from './health.js';
import { addReflection } from './reflection.js';
import { openMessageBytesMax } from './relayed-request.js';
import type { ApiLimits } from '../../config/limits.js';
import { toStatusTrailers, toKvError } from '../../wire/status.js';
import { deadlineError, deadlineOf } from './unary-call.js';
import {
  forwardedHeader,
  type CallContext,
  type UnaryMethod,
  type UnaryMethods,
} from '../../router/unary.js';
import {
  messageBytesMaxOf,
  scanUnreadMsMax,
  unreadError,
  unreadMsMax,
  type ReplySink,
  type StreamMethods,
} from './stream-methods.js';

/** Calls of the services Admin and Backup by name: decoded request in, reply out. Reject with KvError. */
export type AdminMethods = Readonly<
  Record<string, (request: object, forwarded: boolean) => Promise<object>>
>;

export interface GrpcServerOptions {
  readonly limits: ApiLimits;
  readonly clock: Clock;
  readonly deadlines: Deadlines;
  readonly unaryMethods: UnaryMethods;
  readonly streamMethods: StreamMethods;
  readonly adminMethods: AdminMethods;
  readonly accessControl?: AccessControl;
  /** Told of each change of the cluster before it begins, while rights are on. `user`: undefined for a node. */
  readonly onChange?: (user: string | undefined, call: string, request: object) => void;
}

export interface GrpcServer {
  readonly server: Server;
  /** Has health and reflection, which need no login. It takes only small messages, also after decompression. */
  readonly openServer: Server;
  readonly health: Health;
}

/** Creates the servers with all their services. They listen nowhere. */
export function createGrpcServer(options: GrpcServerOptions): GrpcServer {
  const server = new Server({
    'grpc.max_receive_message_length': messageBytesMaxOf(options.limits),
    'grpc.max_send_message_length': -1,
  });
  server.addService(rawUnary(serviceDefinition('KV')), kvImplementation(options));
  for (const service of ['Admin', 'Backup'] as const)
    server.addService(serviceDefinition(service), adminImplementation(options));
  server.addService(rawReplies(serviceDefinition('Topology')), {
    Watch: (call: ServerWritableStream<WatchRequest, Uint8Array>) => {
      const sink = new StreamSink<Uint8Array>(call, options);
      void finish(call, options.streamMethods.watch(call.request, sink));
    },
  });
  const health = new Health();
  health.update(false, []);
  const openServer = new Server({ 'grpc.max_receive_message_length': openMessageBytesMax });
  health.addTo(openServer);
  addReflection(openServer, finish);
  return { server, openServer, health };
}

/** The listener has told who calls. */
function accessOf(
  metadata: Metadata,
  { accessControl }: GrpcServerOptions,
): () => UserPermissions | undefined {
  if (accessControl === undefined) return () => undefined;
  const first = (name: string): string | undefined => metadata.get(name)[0]?.toString();
  const caller = new Caller(accessControl, () => identityIn(first(identityHeader)));
  const authorization = first('authorization');
  return () => caller.access(authorization);
}

/** Unary methods in and out as bytes: their implementations do the decoding for both endpoints. */
function rawUnary(definition: ServiceDefinition): ServiceDefinition {
  const raw = Object.entries(definition).map(
    ([name, method]): [string, MethodDefinition<object, object>] =>
      method.requestStream || method.responseStream
        ? [name, name === 'Pipeline' ? withExactIds(method) : method]
        : [
            name,
            {
              ...method,
              requestDeserialize: (bytes: Buffer) => bytes,
              responseSerialize: (bytes: object) => asBuffer(bytes),
            },
          ],
  );
  return Object.fromEntries(raw);
}

function withExactIds(method: MethodDefinition<object, object>): MethodDefinition<object, object> {
  return {
    ...method,
    requestDeserialize: decodeBatch,
    responseSerialize: (reply) => asBuffer(encodeBatchReply(reply)),
  };
}

/** Replies come encoded. */
function rawReplies(definition: ServiceDefinition): ServiceDefinition {
  const raw = Object.entries(definition).map(
    ([name, method]): [string, MethodDefinition<object, object>] => [
      name,
      { ...method, responseSerialize: asBuffer },
    ],
  );
  return Object.fromEntries(raw);
}

function asBuffer(bytes: object): Buffer {
  if (bytes instanceof Uint8Array)
    return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  throw new TypeError('a reply that should be encoded is not bytes');
}

function kvImplementation(options: GrpcServerOptions): UntypedServiceImplementation {
  const { streamMethods } = options;
  const implementation: UntypedServiceImplementation = {
    Scan: (call: ServerWritableStream<ScanRequest, ScanReply>) => {
      const sink = new StreamSink<ScanReply>(call, options, scanUnreadMsMax);
      void finish(call, streamMethods.scan(call.request, sink));
    },
    Pipeline: (call: ServerDuplexStream<BatchRequest, BatchReply>) => {
      const sink = new StreamSink<BatchReply>(call, options);
      void finish(call, streamMethods.pipeline(readRequests(call), sink));
    },
  };
  for (const [path, method] of options.unaryMethods) {
    implementation[path.slice(path.lastIndexOf('/') + 1)] = unaryHandler(options, method);
  }
  return implementation;
}

function unaryHandler(
  options: GrpcServerOptions,
  method: UnaryMethod,
): handleUnaryCall<Uint8Array, Uint8Array> {
  return (call, callback) => {
    const context = new GrpcCall(call, options, callback);
    if (context.deadlineMs <= options.clock.monotonicMs()) {
      context.expire();
      return;
    }
    options.deadlines.enter(context);
    try {
      context.access = accessOf(call.metadata, options)();
    } catch (error) {
      context.answer(error, undefined);
      return;
    }
    method(call.request, context, (error, reply) => {
      context.answer(error, reply);
    });
  };
}

type Callback = Parameters<handleUnaryCall<Uint8Array, Uint8Array>>[1];

class GrpcCall implements CallContext, Expiring {
  readonly deadlineMs: number;
  readonly forwarded: boolean;
  access: UserPermissions | undefined;
  ended = false;
  mayHaveApplied = false;
  private readonly deadlines: Deadlines;
  private readonly callback: Callback;

  constructor(
    call: ServerUnaryCall<Uint8Array, Uint8Array>,
    options: GrpcServerOptions,
    callback: Callback,
  ) {
    const { clock, limits, deadlines } = options;
    const deadline = call.getDeadline();
    const until = deadline instanceof Date ? deadline.getTime() : deadline;
    const timeoutMs = Number.isFinite(until) ? until - clock.wallMs() : undefined;
    this.deadlineMs = deadlineOf(timeoutMs, clock.monotonicMs(), limits);
    this.forwarded = call.metadata.get(forwardedHeader).length > 0;
    this.deadlines = deadlines;
    this.callback = callback;
    call.on('cancelled', () => {
      this.leave();
    });
  }

  expire(): void {
    this.answer(deadlineError(this.mayHaveApplied), undefined);
  }

  answer(error: unknown, reply: Uint8Array | undefined): void {
    if (!this.leave()) return;
    if (error !== undefined) this.callback(failure(error));
    else this.callback(null, reply ?? new Uint8Array());
  }

  private leave(): boolean {
    if (this.ended) return false;
    this.ended = true;
    this.deadlines.leave(this);
    return true;
  }
}

/** Any error in the form grpc-js wants. */
function failure(error: unknown): { code: number; details: string; metadata: Metadata } {
  const { code, message, details } = toStatusTrailers(toKvError(error));
  const metadata = new Metadata();
  metadata.set('grpc-status-details-bin', Buffer.from(details));
  return { code, details: message, metadata };
}

/** They change the cluster for an operator. */
const changing: ReadonlySet<string> = new Set(['InitCluster', 'ChangeCluster', 'TransferLeader']);

function adminImplementation(options: GrpcServerOptions): UntypedServiceImplementation {
  const implementation: UntypedServiceImplementation = {};
  const { adminMethods, accessControl, onChange } = options;
  for (const [name, method] of Object.entries(adminMethods)) {
    const carryOut = async (call: ServerUnaryCall<object, object>): Promise<object> => {
      const { metadata, request } = call;
      const isForwarded = metadata.get(forwardedHeader).length > 0;
      // The request may come long after its headers, which were checked before.
      const access = accessOf(metadata, options)();
      if (access !== undefined) checkCall(access, call.getPath());
      if (accessControl?.isEnabled === true && changing.has(name) && !isForwarded)
        onChange?.(access?.user, name, request);
      return method(request, isForwarded);
    };
    const handler: handleUnaryCall<object, object> = (call, callback) => {
      carryOut(call).then(
        (reply) => {
          callback(null, reply);
        },
        (error: unknown) => {
          callback(failure(error));
        },
      );
    };
    implementation[name] = handler;
  }
  return implementation;
}

type ReplyStream<T> = ServerWritableStream<object, T> | ServerDuplexStream<object, T>;

class StreamSink<T extends object> implements ReplySink<T> {
  ended = false;
  readonly access: () => UserPermissions | undefined;
  private readonly stream: ReplyStream<T>;
  private readonly deadlines: Deadlines;
  private readonly clock: Clock;
  private readonly patienceMs: number;
  /** How many replies have left. */
  private taken = 0;

  constructor(stream: ReplyStream<T>, options: GrpcServerOptions, patienceMs = unreadMsMax) {
    this.patienceMs = patienceMs;
    this.stream = stream;
    this.deadlines = options.deadlines;
    this.clock = options.clock;
    this.access = accessOf(stream.metadata, options);
    stream.on('cancelled', () => {
      this.ended = true;
    });
    stream.on('error', () => {
      this.ended = true;
    });
  }

  send(reply: T): Promise<void> {
    if (this.ended || this.stream.write(reply, this.onTaken)) return Promise.resolve();
    return this.untilRead((settle) => this.stream.once('drain', settle));
  }

  private readonly onTaken = (): void => {
    this.taken += 1;
  };

  flush(reply: T): Promise<void> {
    if (this.ended) return Promise.resolve();
    return this.untilRead((settle) => this.stream.write(reply, settle));
  }

  /** Rejects after a whole period in which no reply has left; a slow client may take its time. */
  private untilRead(begin: (settle: () => void) => void): Promise<void> {
    return new Promise((resolve, reject) => {
      const settle = (): void => {
        this.deadlines.leave(patience);
        this.stream.removeListener('drain', settle);
        this.stream.removeListener('cancelled', settle);
        resolve();
      };
      let { taken } = this;
      const patience = {
        deadlineMs: this.clock.monotonicMs() + this.patienceMs,
        expire: () => {
          if (this.taken > taken) {
            taken = this.taken;
            patience.deadlineMs = this.clock.monotonicMs() + this.patienceMs;
            this.deadlines.enter(patience);
            return;
          }
          this.ended = true;
          reject(unreadError(this.patienceMs));
        },
      };
      this.deadlines.enter(patience);
      this.stream.once('cancelled', settle);
      begin(settle);
    });
  }
}

async function finish<T>(stream: ReplyStream<T>, work: Promise<void>): Promise<void> {
  try {
    await work;
    stream.end();
  } catch (error) {
    // grpc-js sends an emitted error as the status of the stream.
    stream.emit('error', failure(error));
  }
}
