/**
 * Builds the in-process grpc-js servers to which the listeners relay calls. These servers handle
 * streams, admin calls, health and reflection.
 *
 * They also implement the unary KV calls, which the listeners normally serve on their own fast
 * path. This lets a configuration turn the fast path off, and lets one contract test suite cover
 * both paths.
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
import type {
  BatchReply,
  BatchRequest,
  KeyWatchRequest,
  RangeReply,
  RangeRequest,
  ScanReply,
  ScanRequest,
  WatchRequest,
} from '../../../../proto/messages.js';
import { serviceDefinition } from '../../../../proto/definitions.js';
import { Caller, type UserPermissions, type AccessControl } from '../../../auth/access.js';
import type { Clock } from '../../../observe/clock.js';
import { authorizeRpc } from '../../../router/rpc-permissions.js';
import type { Deadlines, DeadlineWaiter } from '../../../router/deadlines.js';
import { encodeWatchReply } from '../../../watch/key-events.js';
import { decodeBatch, encodeBatchReply } from '../../../wire/exact-ids.js';
import { identityHeader, decodeIdentity } from '../auth-interceptor.js';
import { readRequests } from './read-requests.js';
import { Health } from './health.js';
import { addReflection } from './reflection.js';
import { publicMessageBytesMax } from './request-guard.js';
import type { ApiLimits } from '../../../config/limits.js';
import { rpcsByPath } from '../../../wire/rpc.js';
import { toStatusTrailers, toKvError } from '../../../wire/status.js';
import { deadlineError, computeDeadline } from '../unary-call.js';
import {
  forwardedHeader,
  type CallContext,
  type UnaryMethod,
  type UnaryMethods,
} from '../../../router/unary.js';
import {
  getMessageBytesMax,
  scanUnreadMsMax,
  slowClientError,
  unreadMsMax,
  type ReplySink,
  type StreamMethods,
} from '../stream-methods.js';

/**
 * The handlers of the Admin and Backup services, by method name. Each takes a decoded request and
 * resolves to the reply, or rejects with KvError.
 */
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
  /**
   * An audit hook, called before each cluster change while permissions are enabled. `user` is
   * undefined if the caller is a node.
   */
  readonly onChange?: (user: string | undefined, call: string, request: object) => void;
}

export interface GrpcServer {
  readonly server: Server;
  /**
   * The server for health and reflection, which need no authentication. It accepts only small
   * messages, measured after decompression.
   */
  readonly publicServer: Server;
  readonly health: Health;
}

/**
 * Creates the grpc-js servers with all their services. They bind no port, and receive their
 * connections from GrpcEndpoint.
 */
export function createGrpcServer(options: GrpcServerOptions): GrpcServer {
  const server = new Server({
    'grpc.max_receive_message_length': getMessageBytesMax(options.limits),
    'grpc.max_send_message_length': -1,
  });
  server.addService(withRawUnaryMethods(serviceDefinition('KV')), createKvImplementation(options));
  for (const service of ['Admin', 'Backup'] as const)
    server.addService(serviceDefinition(service), createAdminImplementation(options));
  server.addService(withRawReplies(serviceDefinition('Topology')), {
    Watch: (call: ServerWritableStream<WatchRequest, Uint8Array>) => {
      const sink = new StreamSink<Uint8Array>(call, options);
      void finishStream(call, options.streamMethods.watch(call.request, sink));
    },
  });
  const health = new Health();
  health.update(false, []);
  const publicServer = new Server({ 'grpc.max_receive_message_length': publicMessageBytesMax });
  health.addTo(publicServer);
  addReflection(publicServer, finishStream);
  return { server, publicServer, health };
}

/**
 * Returns a function that yields the caller's current permissions, based on the identity header
 * that the listener has set.
 */
function createAccessCheck(
  metadata: Metadata,
  { accessControl }: GrpcServerOptions,
): () => UserPermissions | undefined {
  if (accessControl === undefined) return () => undefined;
  const first = (name: string): string | undefined => metadata.get(name)[0]?.toString();
  const caller = new Caller(accessControl, () => decodeIdentity(first(identityHeader)));
  const authorization = first('authorization');
  return () => caller.access(authorization);
}

/**
 * Changes the unary methods of a service to take and return raw bytes. Their handlers do the
 * decoding, so that the fast path can share them.
 */
function withRawUnaryMethods(definition: ServiceDefinition): ServiceDefinition {
  const raw = Object.entries(definition).map(
    ([name, method]): [string, MethodDefinition<object, object>] =>
      method.requestStream || method.responseStream
        ? [name, withStreamCodecs(name, method)]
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

function withStreamCodecs(
  name: string,
  method: MethodDefinition<object, object>,
): MethodDefinition<object, object> {
  if (name === 'Watch') return { ...method, responseSerialize: asBuffer };
  return name === 'Pipeline' ? withLosslessBatchIds(method) : method;
}

/**
 * Changes the Pipeline method's codecs so that batch ids above 2^53 are echoed without rounding.
 */
function withLosslessBatchIds(
  method: MethodDefinition<object, object>,
): MethodDefinition<object, object> {
  return {
    ...method,
    requestDeserialize: decodeBatch,
    responseSerialize: (reply) => asBuffer(encodeBatchReply(reply)),
  };
}

/** Changes the methods of a service to send replies that are already encoded. */
function withRawReplies(definition: ServiceDefinition): ServiceDefinition {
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

function createKvImplementation(options: GrpcServerOptions): UntypedServiceImplementation {
  const { streamMethods } = options;
  const implementation: UntypedServiceImplementation = {
    Scan: (call: ServerWritableStream<ScanRequest, ScanReply>) => {
      const sink = new PageSink<ScanReply>(call, options, scanUnreadMsMax);
      void finishStream(call, streamMethods.scan(call.request, sink));
    },
    Range: (call: ServerWritableStream<RangeRequest, RangeReply>) => {
      const sink = new PageSink<RangeReply>(call, options, scanUnreadMsMax);
      void finishStream(call, streamMethods.range(call.request, sink));
    },
    Watch: (call: ServerWritableStream<KeyWatchRequest, Uint8Array>) => {
      void finishStream(call, serveWatch(call, options));
    },
    Pipeline: (call: ServerDuplexStream<BatchRequest, BatchReply>) => {
      const sink = new StreamSink<BatchReply>(call, options);
      void finishStream(call, streamMethods.pipeline(readRequests(call), sink));
    },
  };
  for (const [path, method] of options.unaryMethods) {
    implementation[path.slice(path.lastIndexOf('/') + 1)] = createUnaryHandler(options, method);
  }
  return implementation;
}

/** Serves a KV.Watch. Resolves when the client cancels it, and rejects with KvError. */
function serveWatch(
  call: ServerWritableStream<KeyWatchRequest, Uint8Array>,
  options: GrpcServerOptions,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const watch = options.streamMethods.watchKeys(call.request, {
      access: createAccessCheck(call.metadata, options),
      end: reject,
      // Write one reply at a time, because grpc-js would queue sixteen of any size.
      send: (reply) => {
        call.write(Buffer.concat(encodeWatchReply(reply)), () => {
          options.clock.atEndOfTick(() => {
            watch.resume();
          });
        });
        return false;
      },
    });
    call.on('cancelled', () => {
      watch.cancel();
      resolve();
    });
  });
}

function createUnaryHandler(
  options: GrpcServerOptions,
  method: UnaryMethod,
): handleUnaryCall<Uint8Array, Uint8Array> {
  return (call, callback) => {
    const context = new GrpcCall(call, options, callback);
    if (context.deadlineMs <= options.clock.monotonicMs()) {
      context.expire();
      return;
    }
    options.deadlines.add(context);
    try {
      context.access = createAccessCheck(call.metadata, options)();
    } catch (error) {
      context.answer(error, undefined);
      return;
    }
    method(call.request, context, (error, reply) => {
      context.answer(error, reply);
    });
  };
}

type UnaryCallback = Parameters<handleUnaryCall<Uint8Array, Uint8Array>>[1];

class GrpcCall implements CallContext, DeadlineWaiter {
  readonly deadlineMs: number;
  readonly forwarded: boolean;
  access: UserPermissions | undefined;
  ended = false;
  mayHaveApplied = false;
  private readonly deadlines: Deadlines;
  private readonly callback: UnaryCallback;

  constructor(
    call: ServerUnaryCall<Uint8Array, Uint8Array>,
    options: GrpcServerOptions,
    callback: UnaryCallback,
  ) {
    const { clock, limits, deadlines } = options;
    const deadline = call.getDeadline();
    const until = deadline instanceof Date ? deadline.getTime() : deadline;
    const timeoutMs = Number.isFinite(until) ? until - clock.wallMs() : undefined;
    this.deadlineMs = computeDeadline(timeoutMs, clock.monotonicMs(), limits);
    this.forwarded = call.metadata.get(forwardedHeader).length > 0;
    this.deadlines = deadlines;
    this.callback = callback;
    call.on('cancelled', () => {
      this.markEnded();
    });
  }

  expire(): void {
    this.answer(deadlineError(this.mayHaveApplied), undefined);
  }

  answer(error: unknown, reply: Uint8Array | undefined): void {
    if (!this.markEnded()) return;
    if (error !== undefined) this.callback(toGrpcStatus(error));
    else this.callback(null, reply ?? new Uint8Array());
  }

  private markEnded(): boolean {
    if (this.ended) return false;
    this.ended = true;
    this.deadlines.remove(this);
    return true;
  }
}

/** Converts any error to the status object that grpc-js expects. */
function toGrpcStatus(error: unknown): { code: number; details: string; metadata: Metadata } {
  const { code, message, details } = toStatusTrailers(toKvError(error));
  const metadata = new Metadata();
  metadata.set('grpc-status-details-bin', Buffer.from(details));
  return { code, details: message, metadata };
}

function createAdminImplementation(options: GrpcServerOptions): UntypedServiceImplementation {
  const implementation: UntypedServiceImplementation = {};
  const { adminMethods, accessControl, onChange } = options;
  for (const [name, method] of Object.entries(adminMethods)) {
    const execute = async (call: ServerUnaryCall<object, object>): Promise<object> => {
      const { metadata, request } = call;
      const isForwarded = metadata.get(forwardedHeader).length > 0;
      // Check the permissions again, because the request message may arrive long after its headers
      // were checked.
      const access = createAccessCheck(metadata, options)();
      if (access !== undefined) authorizeRpc(access, call.getPath());
      const isAudited = rpcsByPath.get(call.getPath())?.audited === true;
      if (accessControl?.isEnabled === true && isAudited && !isForwarded)
        onChange?.(access?.user, name, request);
      return method(request, isForwarded);
    };
    const handler: handleUnaryCall<object, object> = (call, callback) => {
      execute(call).then(
        (reply) => {
          callback(null, reply);
        },
        (error: unknown) => {
          callback(toGrpcStatus(error));
        },
      );
    };
    implementation[name] = handler;
  }
  return implementation;
}

type ReplyStream<T> = ServerWritableStream<object, T> | ServerDuplexStream<object, T>;

const replyWrittenEvent = 'replyWritten';
const progressEvents = [replyWrittenEvent, 'cancelled', 'error'];

class StreamSink<T extends object> implements ReplySink<T> {
  ended = false;
  readonly access: () => UserPermissions | undefined;
  private readonly stream: ReplyStream<T>;
  private readonly deadlines: Deadlines;
  private readonly clock: Clock;
  private readonly unreadTimeoutMs: number;
  /** The number of replies that the stream has written so far. */
  private repliesWritten = 0;

  constructor(stream: ReplyStream<T>, options: GrpcServerOptions, unreadTimeoutMs = unreadMsMax) {
    this.unreadTimeoutMs = unreadTimeoutMs;
    this.stream = stream;
    this.deadlines = options.deadlines;
    this.clock = options.clock;
    this.access = createAccessCheck(stream.metadata, options);
    // Each batch that waits for the client adds a listener.
    stream.setMaxListeners(0);
    stream.on('cancelled', () => {
      this.ended = true;
    });
    stream.on('error', () => {
      this.ended = true;
    });
  }

  send(reply: T): Promise<void> {
    if (this.ended || this.stream.write(reply, this.onReplyWritten)) return Promise.resolve();
    return this.waitForClientToRead((settle) => this.stream.once('drain', settle));
  }

  private readonly onReplyWritten = (): void => {
    this.repliesWritten += 1;
    this.stream.emit(replyWrittenEvent);
  };

  whenWritten(done: () => void): void {
    const { stream } = this;
    const count = this.repliesWritten + stream.writableLength;
    const check = (): void => {
      if (!this.ended && this.repliesWritten < count) return;
      for (const event of progressEvents) stream.off(event, check);
      done();
    };
    for (const event of progressEvents) stream.on(event, check);
    check();
  }

  flush(reply: T): Promise<void> {
    if (this.ended) return Promise.resolve();
    return this.waitForClientToRead((settle) => this.stream.write(reply, settle));
  }

  /**
   * Waits until the stream has capacity again. Rejects only after a full timeout in which no reply
   * was written, so a slow client that keeps reading is not cut off.
   */
  private waitForClientToRead(begin: (settle: () => void) => void): Promise<void> {
    return new Promise((resolve, reject) => {
      const settle = (): void => {
        this.deadlines.remove(readTimeout);
        this.stream.removeListener('drain', settle);
        this.stream.removeListener('cancelled', settle);
        resolve();
      };
      let { repliesWritten } = this;
      const readTimeout = {
        deadlineMs: this.clock.monotonicMs() + this.unreadTimeoutMs,
        expire: () => {
          if (this.repliesWritten > repliesWritten) {
            repliesWritten = this.repliesWritten;
            readTimeout.deadlineMs = this.clock.monotonicMs() + this.unreadTimeoutMs;
            this.deadlines.add(readTimeout);
            return;
          }
          this.ended = true;
          reject(slowClientError(this.unreadTimeoutMs));
        },
      };
      this.deadlines.add(readTimeout);
      this.stream.once('cancelled', settle);
      begin(settle);
    });
  }
}

/** Writes one page at a time, because grpc-js would queue sixteen of any size. */
class PageSink<T extends object> extends StreamSink<T> {
  override send(page: T): Promise<void> {
    return this.flush(page);
  }
}

async function finishStream<T>(stream: ReplyStream<T>, work: Promise<void>): Promise<void> {
  try {
    await work;
    stream.end();
  } catch (error) {
    // grpc-js sends an emitted error as the stream's final status.
    stream.emit('error', toGrpcStatus(error));
  }
}
