/**
 * The client port with HTTP/2 frames written by hand (`http2/`), the default: does
 * what `client-listener.ts` does on `node:http2`, with a fraction of its streams, events and garbage.
 */
import { createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import type { ClientHttp2Stream, OutgoingHttpHeaders } from 'node:http2';
import { status as statusCodes } from '@grpc/grpc-js';
import { KvError } from '../../errors.js';
import type { UserPermissions } from '../../auth/access.js';
import { callFieldsOf, type CallFields } from './call-fields.js';
import {
  clientFront,
  listen,
  socketOptions,
  type ClientListenerOptions,
  type OpenPort,
} from './client-listener.js';
import { frameMessage } from '../../wire/grpc-frame.js';
import { Slab } from '../http2/frame-sender.js';
import { ErrorCode } from '../http2/frames.js';
import { encodeBlock } from '../http2/hpack-encoder.js';
import { defaultHttp2Limits, type Http2Limits } from '../http2/limits.js';
import type { RequestHead } from '../http2/request-head.js';
import { ServerConnection } from '../http2/server-connection.js';
import type { ServerStream, StreamConsumer } from '../http2/server-stream.js';
import { ReplyFlow } from './reply-flow.js';
import { RequestBudget } from './request-budget.js';
import { streamsRequests } from './stream-methods.js';
import { RequestParts } from './request-parts.js';
import { toGrpcStatus, toKvError } from '../../wire/status.js';
import { Entrance } from './entrance.js';
import type { Origin } from './grpc-endpoint.js';
import type { RelayedRequestOptions } from './relayed-request.js';
import { StreamRelay } from './stream-relay.js';
import {
  foreignStatus,
  refusalFields,
  replyContentType,
  UnaryCall,
  type Answers,
} from './unary-call.js';
import type { UnaryMethod } from '../../router/unary.js';
import { copyBytes } from '../../bytes.js';
import { withSharedReads } from '../../wire/shared-reads.js';
import { rpc } from '../../wire/rpc.js';
import { PipelineStream } from './pipeline-stream.js';

const okHead = encodeBlock([
  [':status', '200'],
  ['content-type', replyContentType],
]);
const okTail = encodeBlock([['grpc-status', '0']]);

/** Buffer of a socket in each direction: what one turn of a busy connection reads and writes at once. */
const socketBufferBytes = 256 * 1024;
/** Limit of what the tiny pieces of a connection's incomplete requests cost. */
const partBytesMax = 64 * 1024 * 1024;

interface ConnectionParts {
  readonly parts: RequestParts;
  readonly flow: ReplyFlow;
  readonly entrance: Entrance;
}

interface RelayOptions extends Pick<UnaryStreamOptions, 'parts' | 'ended'> {
  readonly origin: Origin;
  readonly limits: RelayedRequestOptions;
}

export class LeanListener implements OpenPort {
  readonly requestBudget: RequestBudget;
  /** Listens. */
  private readonly front: Server;
  private readonly open = new Set<ServerConnection>();
  private readonly options: ClientListenerOptions;
  private readonly limits: Http2Limits;
  private readonly slab = new Slab();

  private constructor(options: ClientListenerOptions) {
    this.options = options;
    this.requestBudget = new RequestBudget(options.terms);
    const { streamsMax } = options.terms.limits;
    this.limits = { ...defaultHttp2Limits, streamsMax };
    const sockets = { ...socketOptions, highWaterMark: socketBufferBytes };
    const server = createServer(sockets, (socket) => {
      this.accept(withSharedReads(socket));
    });
    this.front = clientFront(server, options, sockets);
  }

  /** As ClientListener.open. */
  static async open(options: ClientListenerOptions): Promise<LeanListener> {
    const listener = new LeanListener(options);
    await listen(listener.front, options);
    return listener;
  }

  get port(): number {
    // A TCP server that listens has an AddressInfo, never a path.
    return (this.front.address() as AddressInfo).port;
  }

  get connections(): number {
    return this.open.size;
  }

  async close(graceMs: number): Promise<void> {
    await new Promise<void>((resolve) => {
      const cancel = this.options.terms.clock.after(graceMs, () => {
        for (const connection of this.open) connection.destroy();
      });
      this.front.close(() => {
        cancel();
        resolve();
      });
      for (const connection of this.open) connection.announceLeave();
    });
    this.options.grpcEndpoint.close();
  }

  private accept(socket: Socket): void {
    const parts = new RequestParts(partBytesMax);
    const flow: ReplyFlow = new ReplyFlow(this.options.terms, {
      takenBytes: () => connection.takenBytes,
      cut: (reason) => {
        connection.endCalmly(reason);
      },
    });
    const connection: ServerConnection = new ServerConnection({
      socket,
      clock: this.options.terms.clock,
      limits: this.limits,
      slab: this.slab,
      onStream: (stream, head) => this.onStream(stream, head, { parts, flow, entrance }),
      onClosed: () => {
        this.open.delete(connection);
      },
    });
    const entrance: Entrance = new Entrance(this.options.terms, socket, connection);
    this.open.add(connection);
  }

  private onStream(
    stream: ServerStream,
    head: RequestHead,
    { parts, flow, entrance }: ConnectionParts,
  ): StreamConsumer {
    const { unaryMethods, pipeline, terms, onCall } = this.options;
    const budget = this.requestBudget;
    const ended = onCall(head.path);
    const arrival = callFieldsOf(head);
    let access: UserPermissions | undefined;
    try {
      access = entrance.enter(arrival);
    } catch (error) {
      return this.refuse(stream, head, toKvError(error), ended);
    }
    const method = unaryMethods.get(head.path);
    if (method === undefined) {
      if (pipeline !== undefined && isPlainPipeline(head, arrival)) {
        const call = new PipelineStream({
          stream,
          terms,
          budget,
          ended,
          access: () => entrance.enter(arrival),
        });
        void call.serve(pipeline);
        return call;
      }
      const isAnonymous = entrance.isAnonymous(arrival);
      const origin = { identity: entrance.identity, isUser: access !== undefined, isAnonymous };
      const limits = { terms, budget, path: head.path, isAnonymous };
      return this.relay(stream, head, { parts, ended, origin, limits });
    }
    const foreign = foreignStatus(head.method, arrival.contentType);
    if (foreign !== undefined) {
      // As for every call that ends without a gRPC status.
      ended('CANCELLED');
      stream.end(encodeBlock([[':status', String(foreign)]]));
      return ignoring(stream);
    }
    const unary = new UnaryStream({ stream, flow, budget, method, parts, ended });
    unary.call.begin({
      path: head.path,
      timeout: arrival.timeout,
      encoding: arrival.encoding,
      forwarded: arrival.forwarded,
      access,
      accessNow: access && (() => entrance.enter(arrival)),
    });
    return unary;
  }

  private refuse(
    stream: ServerStream,
    { path }: RequestHead,
    error: KvError,
    ended: (code: string) => void,
  ): StreamConsumer {
    ended(statusCodes[toGrpcStatus(error.code)] ?? 'UNKNOWN');
    const send = (): void => {
      stream.end(refusalBlock(error));
    };
    if (!streamsRequests(path)) return ignoring(stream, this.requestBudget.deferRefusal(send));
    send();
    return ignoring(stream);
  }

  private relay(
    stream: ServerStream,
    head: RequestHead,
    { parts, ended, origin, limits }: RelayOptions,
  ): StreamConsumer {
    const endpoint = this.options.grpcEndpoint;
    let inner: ClientHttp2Stream | undefined;
    try {
      inner = endpoint.request(onward(head), origin);
    } catch (error) {
      return this.refuse(stream, head, toKvError(error), ended);
    }
    if (inner === undefined) {
      ended('CANCELLED');
      stream.reset(ErrorCode.PROTOCOL_ERROR);
      return ignoring(stream);
    }
    return new StreamRelay({
      stream,
      inner,
      endpoint,
      limits,
      parts,
      onStatus: (status) => {
        ended(status === undefined ? 'CANCELLED' : (statusCodes[Number(status)] ?? 'UNKNOWN'));
      },
    });
  }
}

/** A Pipeline with compression, or with a deadline for the whole stream, is left to grpc-js. */
function isPlainPipeline({ method, path }: RequestHead, fields: CallFields): boolean {
  const { timeout, encoding = 'identity', contentType } = fields;
  const isPlain = timeout === undefined && encoding === 'identity';
  return path === rpc.pipeline.path && isPlain && foreignStatus(method, contentType) === undefined;
}

/** Discards what still comes of a refused request. `onEnd` is called when no more will come. */
function ignoring(stream: ServerStream, onEnd = (): void => undefined): StreamConsumer {
  return {
    onData: (bytes) => {
      stream.consumed(bytes.length);
    },
    onEnd,
    onGone: onEnd,
  };
}

interface UnaryStreamOptions {
  readonly stream: ServerStream;
  readonly flow: ReplyFlow;
  readonly budget: RequestBudget;
  readonly method: UnaryMethod;
  readonly parts: RequestParts;
  readonly ended: (code: string) => void;
}

/** A stream that carries a unary call. */
class UnaryStream implements StreamConsumer, Answers {
  readonly call: UnaryCall;
  private readonly stream: ServerStream;
  private readonly parts: RequestParts;
  private readonly ended: (code: string) => void;
  /** Bytes of this call in `parts`. */
  private bytes = 0;
  private readonly budget: RequestBudget;
  /** Sends the refusal that waits for the end of the request. */
  private sendRefusal: (() => void) | undefined;

  constructor({ stream, flow, budget, method, parts, ended }: UnaryStreamOptions) {
    this.stream = stream;
    this.parts = parts;
    this.ended = ended;
    this.budget = budget;
    this.call = new UnaryCall(flow, budget, method, this);
  }

  onData(bytes: Buffer): void {
    this.stream.consumed(bytes.length);
    if (this.call.ended) return;
    this.bytes += this.parts.keep(bytes.length);
    const isLast = this.stream.remoteEnded;
    if (this.parts.isOver) this.call.fail(overloaded(this.parts));
    else this.call.onData(isLast ? bytes : copyBytes(bytes), isLast);
  }

  onEnd(): void {
    this.release();
    this.sendRefusal?.();
    this.call.onEnd();
  }

  onGone(): void {
    if (!this.call.ended) this.ended('CANCELLED');
    this.sendRefusal?.();
    this.release();
    this.call.close();
  }

  onSent(): void {
    this.call.close();
  }

  reply(message: Uint8Array): void {
    this.ended('OK');
    this.stream.sendHead(okHead);
    this.stream.sendBody(frameMessage(message));
    this.stream.end(okTail);
  }

  refuse(error: KvError): void {
    this.ended(statusCodes[toGrpcStatus(error.code)] ?? 'UNKNOWN');
    this.release();
    this.stream.end(refusalBlock(error));
  }

  refuseAfterRequest(error: KvError): void {
    this.release();
    this.sendRefusal = this.budget.deferRefusal(() => {
      this.refuse(error);
    });
  }

  private release(): void {
    this.parts.giveBack(this.bytes);
    this.bytes = 0;
  }
}

function refusalBlock(error: KvError): ReturnType<typeof encodeBlock> {
  return encodeBlock([[':status', '200'], ...Object.entries(refusalFields(error))]);
}

function overloaded({ bytes: size, bytesMax: limit }: RequestParts): KvError {
  return new KvError(
    `tiny frames of unfinished requests hold ${size} bytes on this connection, the limit is ${limit}: send larger frames`,
    { code: 'KV_OVERLOADED', outcome: 'notApplied', limit, size },
  );
}

/** As `node:http2` takes them: fields of one name as one (RFC 9110, 5.3). Any name: also `constructor`. */
function onward(head: RequestHead): OutgoingHttpHeaders {
  const headers = Object.create(null) as OutgoingHttpHeaders;
  for (const { name, value } of head.fields) {
    const earlier = headers[name];
    const separator = name === 'cookie' ? '; ' : ', ';
    headers[name] = earlier === undefined ? value : `${String(earlier)}${separator}${value}`;
  }
  return headers;
}
