/**
 * A bidirectional gRPC stream that carries batches to one node. The stream is opened on demand,
 * reopened after a failure, and closed when idle.
 *
 * If the stream breaks before a batch is answered, the batch has an unknown outcome, unless the
 * connection was never established.
 */
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import { unknownOutcomeError, type ErrorCode, type KvError } from '../../runtime/errors.js';
import { TransientMap } from '../../runtime/transient-map.js';
import type { CallEnd, GrpcCall } from '../../wire/grpc-call.js';
import { startCall } from '../../wire/identity-check.js';
import type { NodeConnection } from '../../wire/node-connection.js';
import type { Cancel } from '../../runtime/clock.js';
import type { Connections } from '../connections.js';
import {
  asKvError,
  callEndToError,
  unreachableGraceMs,
  noReplyError,
  encodeRequest,
} from '../unary-call.js';
import { fillDefaults, withFields } from '../../wire/own-fields.js';
import { rpc } from '../../wire/rpc.js';

/**
 * The limit on batches in flight. The server processes up to 256 batches of one stream
 * concurrently.
 */
const batchesInFlightMax = 64;
/** The limit on request bytes in flight. The batch that crosses the limit is still sent. */
const bytesInFlightMax = 8 * 1024 * 1024;
const idleTimeoutMs = 5000;

export type BatchCallback = (error: KvError | undefined, reply: BatchReply | undefined) => void;

interface InFlightBatch {
  /** The size of the encoded request. */
  readonly bytes: number;
  readonly cancelTimeout: () => void;
  readonly done: BatchCallback;
}

interface PipelineStream {
  readonly connection: NodeConnection;
  readonly call: GrpcCall;
}

export class Pipeline {
  private readonly endpoint: string;
  private readonly connections: Connections;
  private stream: PipelineStream | undefined;
  private readonly inFlight = new TransientMap<number, InFlightBatch>();
  /** The total request size of the batches in flight. */
  private bytes = 0;
  private nextId = 1;
  private cancelIdleTimer: Cancel | undefined;

  constructor(endpoint: string, connections: Connections) {
    this.endpoint = endpoint;
    this.connections = connections;
  }

  get hasCapacity(): boolean {
    // Under a steady load, a stream to the wrong node would otherwise never become idle and close.
    if (this.stream?.connection.isDraining === true) return this.inFlight.size === 0;
    return this.inFlight.size < batchesInFlightMax && this.bytes < bytesInFlightMax;
  }

  /** Sends a batch. Calls `done` exactly once, and never synchronously. */
  send(request: BatchRequest & { readonly timeoutMs: number }, done: BatchCallback): void {
    const id = this.nextId++;
    if (this.stream?.connection.isDraining === true) this.closeIfIdle();
    let encoded: Buffer;
    let stream: PipelineStream;
    try {
      encoded = encodeRequest(rpc.pipeline, withFields(request, { id }));
      stream = this.stream ??= this.openStream();
    } catch (error) {
      queueMicrotask(() => {
        done(asKvError(error), undefined);
      });
      return;
    }
    this.cancelIdleTimer?.();
    const cancelTimeout = stream.connection.startInactivityTimer(
      request.timeoutMs + unreachableGraceMs,
      () => {
        this.failStream(stream, noReplyError(this.endpoint, { unreachable: true }));
      },
    );
    this.inFlight.set(id, { bytes: encoded.byteLength, cancelTimeout, done });
    this.bytes += encoded.byteLength;
    // Stream backpressure is ignored here, because `hasCapacity` already bounds the bytes in
    // flight.
    stream.call.send(encoded);
  }

  close(): void {
    this.cancelIdleTimer?.();
    const { stream } = this;
    if (stream === undefined) return;
    this.failStream(stream, brokenStreamError(this.endpoint, 'the client was closed'));
  }

  private openStream(): PipelineStream {
    const connection = this.connections.getConnection(this.endpoint);
    const { path, reply: codec } = rpc.pipeline;
    const call = startCall(
      connection,
      this.connections.findExpectedNode(this.endpoint),
      { ':path': path, ...this.connections.headers },
      {
        onMessage: (message) => {
          let reply: BatchReply;
          try {
            reply = fillDefaults(codec.decode(message));
          } catch (error) {
            this.failStream(
              stream,
              brokenStreamError(this.endpoint, `a reply cannot be read (${String(error)})`),
            );
            return;
          }
          this.handleReply(stream, reply);
        },
        onEnd: (end) => {
          this.failStream(stream, toBatchError(end, this.endpoint));
        },
      },
    );
    const stream = { connection, call };
    return stream;
  }

  private handleReply(stream: PipelineStream, reply: BatchReply): void {
    if (stream !== this.stream) return;
    const inFlight = this.inFlight.get(reply.id ?? 0);
    if (inFlight === undefined) return;
    this.inFlight.delete(reply.id ?? 0);
    this.bytes -= inFlight.bytes;
    inFlight.cancelTimeout();
    // After GOAWAY, the next batch must use a new connection.
    if (!stream.connection.acceptsCalls) this.closeIfIdle();
    else if (this.inFlight.size === 0)
      this.cancelIdleTimer = this.connections.clock.after(idleTimeoutMs, this.closeIfIdle, {
        keepsProcessAlive: false,
      });
    inFlight.done(undefined, reply);
  }

  private readonly closeIfIdle = (): void => {
    if (this.inFlight.size > 0) return;
    const { stream } = this;
    this.stream = undefined;
    stream?.call.finish();
  };

  /** Fails all batches in flight and discards the stream. The next batch opens a new one. */
  private failStream(stream: PipelineStream, error: KvError): void {
    if (stream !== this.stream) return;
    this.stream = undefined;
    stream.call.cancel();
    const lost = [...this.inFlight.values()];
    this.inFlight.clear();
    this.bytes = 0;
    for (const { cancelTimeout, done } of lost) {
      cancelTimeout();
      done(error, undefined);
    }
  }
}

function brokenStreamError(endpoint: string, text: string, cause?: unknown): KvError {
  return unknownOutcomeError(`${endpoint}: ${text} while a request was under way`, {
    unreachable: true,
    cause,
  });
}

/** A stream error with one of these codes also applies to each batch on the stream. */
const streamWideCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'KV_TOO_LARGE',
  'KV_UNIMPLEMENTED',
  'KV_WRONG_CLUSTER',
  'KV_UNAUTHENTICATED',
]);

/**
 * Returns the error for the batches of a stream that ended. Most stream errors reveal only that a
 * batch got no reply, so its outcome is unknown.
 */
function toBatchError(end: CallEnd, endpoint: string): KvError {
  if (end.kind === 'status' && end.status['grpc-status'] === '0')
    return brokenStreamError(endpoint, 'the node ended the stream');
  const known = callEndToError(end, endpoint);
  if (streamWideCodes.has(known.code) || known.fields.unreachable === true) return known;
  return brokenStreamError(endpoint, `the stream broke (${known.message})`, known);
}
