/** Carries the calls of the method table on grpc-js, with one adapter for each kind of row. */
import {
  Metadata,
  type sendUnaryData,
  type Server,
  type ServerDuplexStream,
  type ServerUnaryCall,
  type ServerWritableStream,
  type StatusObject,
  type UntypedHandleCall,
} from '@grpc/grpc-js';
import { asBuffer, KiB } from '../../../runtime/bytes.js';
import { notAppliedError, type KvError } from '../../../runtime/errors.js';
import { UnreadReplies } from '../../../router/memory/call-memory.js';
import { toKvError, toStatusTrailers } from '../../../wire/status.js';
import { pushbackTrailer, byteLimitError, type CallStatus } from '../call-status.js';
import type { ListenerOptions } from '../listener.js';
import type { AdminRow, MethodRow, UnaryRow } from '../method-table.js';
import type { ReplyFlowControl } from '../reply-flow.js';
import { adaptErrorToAttempt } from '../retried-call.js';
import { queuedBytesMax, StreamingCall, type StreamResponder } from '../streaming-call.js';
import { UnaryCall, type UnaryCallHeaders } from '../unary-call.js';
import { readRequests } from './read-requests.js';

/** What a listener knows about a call that it has authorized, and grpc-js does not. */
export interface AdmittedCall extends UnaryCallHeaders {
  readonly startedMs: number;
  readonly reauthorize: StreamingCall['access'];
  /** True if the cluster requires authentication and the caller has not authenticated. */
  readonly isAnonymous: boolean;
  /** The backpressure of the client's connection. */
  readonly flow: ReplyFlowControl;
  /** Ends the call at once, and discards its unread replies. */
  reset(): void;
  /** Ends a call that has no reply yet. `GrpcJsServer` sets this when the headers reach grpc-js. */
  sendStatus?: (status: CallStatus) => void;
  /** True for the one health watch that every connection may have. `HealthWatches` sets this. */
  isFirstHealthWatch?: boolean;
}

interface HandlerHost extends Pick<ListenerOptions, 'terms' | 'requestBudget'> {
  /** Returns undefined if the call has ended on its way to grpc-js. */
  readonly findCall: (metadata: Metadata) => AdmittedCall | undefined;
}

type UnaryRequest = ServerUnaryCall<Uint8Array, Uint8Array>;
type ServerStream = ServerWritableStream<Uint8Array, Uint8Array>;
type BidiStream = ServerDuplexStream<Uint8Array, Uint8Array>;

/** The memory of the objects with which grpc-js queues one reply. */
const replyOverheadBytes = KiB;

export function registerMethod(
  server: Server,
  path: string,
  row: MethodRow,
  host: HandlerHost,
): void {
  const type = row.kind === 'admin' ? 'unary' : row.kind;
  server.register(path, createHandler(row, host), asBuffer, (bytes) => bytes, type);
}

function createHandler(row: MethodRow, host: HandlerHost): UntypedHandleCall {
  switch (row.kind) {
    case 'unary':
    case 'admin':
      return (request: UnaryRequest, respond: sendUnaryData<Uint8Array>) => {
        const call = host.findCall(request.metadata);
        if (call === undefined) respond(toGrpcJsError(cancelledError()));
        else if (row.kind === 'unary') serveUnary(row, { call, request, respond }, host);
        else void serveAdmin(row, { call, request, respond }, host);
      };
    case 'serverStream':
      return (stream: ServerStream) => {
        const call = beginStreamingCall(stream, host);
        void call?.serve(() => row.handle(stream.request, call));
      };
    case 'bidi':
      return (stream: BidiStream) => {
        const call = beginStreamingCall(stream, host);
        void call?.serve(() => row.handle(readRequests(stream), call));
      };
  }
}

interface UnaryExchange {
  readonly call: AdmittedCall;
  readonly request: UnaryRequest;
  readonly respond: sendUnaryData<Uint8Array>;
}

function serveUnary(
  row: UnaryRow,
  { call, request, respond }: UnaryExchange,
  host: HandlerHost,
): void {
  const sendError = (error: KvError): void => {
    respond(toGrpcJsError(error));
  };
  // The guard has seen only the compressed size, and the limit of grpc-js is higher than this one.
  const size = request.request.length;
  if (size > row.messageBytesMax) {
    const error = byteLimitError('request', size, row.messageBytesMax, '--request-bytes-max');
    sendError(adaptErrorToAttempt(error, call));
    return;
  }
  const unary = new UnaryCall(call.flow, host.requestBudget, row, {
    reply: (message) => {
      respond(null, message);
    },
    sendError,
    sendErrorAfterRequest: sendError,
  });
  // grpc-js also emits this event when it has sent the status.
  request.on('cancelled', () => {
    unary.close();
  });
  unary.begin(call);
  unary.start(request.request);
}

async function serveAdmin(
  row: AdminRow,
  { call, request, respond }: UnaryExchange,
  host: HandlerHost,
): Promise<void> {
  try {
    // Check the permissions again, because the message may arrive long after its headers.
    const access = call.reauthorize();
    const forwarded = call.forwarded && access === undefined;
    const reply = await row.handle(request.request, {
      access,
      forwarded,
      previousAttempts: call.previousAttempts,
    });
    if (request.cancelled) return;
    const unread = new UnreadReplies(host.terms.memory, {
      flushedBytes: () => 0,
      disconnect: () => {
        call.reset();
      },
    });
    unread.set(reply.length);
    request.on('cancelled', () => {
      unread.set(0);
    });
    respond(null, reply);
  } catch (error) {
    respond(toGrpcJsError(error));
  }
}

function beginStreamingCall(
  stream: ServerStream | BidiStream,
  host: HandlerHost,
): StreamingCall | undefined {
  const admitted = host.findCall(stream.metadata);
  if (admitted !== undefined) return new GrpcJsResponder(stream, admitted, host).call;
  stream.emit('error', toGrpcJsError(cancelledError()));
  return undefined;
}

class GrpcJsResponder implements StreamResponder {
  readonly call: StreamingCall;
  queuedBytes = 0;
  queuedReplies = 0;
  /** grpc-js reports progress only in whole replies. */
  flushedBytes = 0;
  private readonly stream: ServerStream | BidiStream;
  private readonly admitted: AdmittedCall;

  constructor(stream: ServerStream | BidiStream, admitted: AdmittedCall, { terms }: HandlerHost) {
    this.stream = stream;
    this.admitted = admitted;
    this.call = new StreamingCall(terms, this, admitted.reauthorize);
    stream.on('cancelled', () => {
      this.call.close();
    });
    this.call.begin(admitted, admitted.timeout, admitted.startedMs);
  }

  write(parts: readonly Uint8Array[]): void {
    const [first] = parts;
    const message = first !== undefined && parts.length === 1 ? first : Buffer.concat(parts);
    const bytes = message.length + replyOverheadBytes;
    this.queuedBytes += bytes;
    this.queuedReplies += 1;
    this.stream.write(message, () => {
      const wasBackedUp = this.queuedBytes > queuedBytesMax;
      this.queuedBytes -= bytes;
      this.queuedReplies -= 1;
      this.flushedBytes += bytes;
      if (wasBackedUp && this.queuedBytes <= queuedBytesMax) this.call.onDrained();
    });
  }

  end(status: CallStatus): void {
    // grpc-js sends an emitted error as the stream's final status, even if its code is OK.
    this.stream.emit('error', toGrpcJsStatus(status));
  }

  reset(): void {
    this.admitted.reset();
  }
}

export function toGrpcJsStatus({ code, message, details, pushbackMs }: CallStatus): StatusObject {
  const metadata = new Metadata();
  if (details !== undefined) metadata.set('grpc-status-details-bin', Buffer.from(details));
  if (pushbackMs !== undefined) metadata.set(pushbackTrailer, String(pushbackMs));
  // The round trip through UTF-8 replaces lone surrogates, on which grpc-js would throw.
  return { code, details: Buffer.from(message).toString(), metadata };
}

export function toGrpcJsError(error: unknown): StatusObject {
  return toGrpcJsStatus(toStatusTrailers(toKvError(error)));
}

function cancelledError(): KvError {
  return notAppliedError('KV_CANCELLED', 'the client cancelled the call');
}
