/**
 * A bidirectional gRPC stream that carries batches to one node. The stream is opened on demand,
 * reopened after a failure, and closed when idle.
 *
 * If the stream breaks before a batch is answered, the batch has an unknown outcome, unless the
 * connection was never established.
 */
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import { KvError, type ErrorCode } from '../../errors.js';
import { GrpcCall, type CallEnd } from '../../wire/grpc-call.js';
import type { NodeConnection } from '../../wire/node-connection.js';
import type { Connections } from '../connections.js';
import { asKvError, errorOfEnd, graceMs, silentError, encodeRequest } from '../unary-call.js';
import { fillDefaults } from '../../wire/own-fields.js';
import { rpc } from '../../wire/rpc.js';

/**
 * The limit on batches in flight. The server processes up to 256 batches of one stream
 * concurrently.
 */
const batchesMax = 64;
/** The limit on request bytes in flight. The batch that crosses the limit is still sent. */
const bytesMax = 8 * 1024 * 1024;
const idleMs = 5000;

export type BatchDone = (error: KvError | undefined, reply: BatchReply | undefined) => void;

interface Flying {
  readonly bytes: number;
  readonly stopSilence: () => void;
  readonly done: BatchDone;
}

interface Stream {
  readonly connection: NodeConnection;
  readonly call: GrpcCall;
}

export class Pipeline {
  private readonly endpoint: string;
  private readonly connections: Connections;
  private stream: Stream | undefined;
  private readonly flying = new Map<number, Flying>();
  private bytes = 0;
  private nextId = 1;
  private idleTimer: NodeJS.Timeout | undefined;

  constructor(endpoint: string, connections: Connections) {
    this.endpoint = endpoint;
    this.connections = connections;
  }

  get hasRoom(): boolean {
    return this.flying.size < batchesMax && this.bytes < bytesMax;
  }

  /** Sends a batch. Calls `done` exactly once, and never synchronously. */
  send(request: BatchRequest & { readonly timeoutMs: number }, done: BatchDone): void {
    const id = this.nextId++;
    let encoded: Buffer;
    let stream: Stream;
    try {
      encoded = encodeRequest(rpc.pipeline, { ...request, id });
      stream = this.stream ??= this.open();
    } catch (error) {
      queueMicrotask(() => {
        done(asKvError(error), undefined);
      });
      return;
    }
    clearTimeout(this.idleTimer);
    const stopSilence = stream.connection.onSilence(request.timeoutMs + graceMs, () => {
      this.fail(stream, silentError(this.endpoint, { unreachable: true }));
    });
    this.flying.set(id, { bytes: encoded.byteLength, stopSilence, done });
    this.bytes += encoded.byteLength;
    // Stream backpressure is ignored here, because `hasCapacity` already bounds the bytes in
    // flight.
    stream.call.send(encoded);
  }

  close(): void {
    clearTimeout(this.idleTimer);
    const { stream } = this;
    if (stream === undefined) return;
    this.fail(stream, brokenError(this.endpoint, 'the client was closed'));
  }

  private open(): Stream {
    const connection = this.connections.to(this.endpoint);
    const { path, reply: codec } = rpc.pipeline;
    const call = new GrpcCall(
      connection,
      { ':path': path, ...this.connections.headers },
      {
        onMessage: (message) => {
          let reply: BatchReply;
          try {
            reply = fillDefaults(codec.decode(message));
          } catch (error) {
            this.fail(
              stream,
              brokenError(this.endpoint, `a reply cannot be read (${String(error)})`),
            );
            return;
          }
          this.take(stream, reply);
        },
        onEnd: (end) => {
          this.fail(stream, errorOfStream(end, this.endpoint));
        },
      },
    );
    const stream = { connection, call };
    return stream;
  }

  private take(stream: Stream, reply: BatchReply): void {
    if (stream !== this.stream) return;
    const flying = this.flying.get(reply.id ?? 0);
    if (flying === undefined) return;
    this.flying.delete(reply.id ?? 0);
    this.bytes -= flying.bytes;
    flying.stopSilence();
    // After GOAWAY, the next batch must use a new connection.
    if (!stream.connection.takesCalls) this.endIdle();
    else if (this.flying.size === 0) this.idleTimer = setTimeout(this.endIdle, idleMs).unref();
    flying.done(undefined, reply);
  }

  private readonly endIdle = (): void => {
    if (this.flying.size > 0) return;
    const { stream } = this;
    this.stream = undefined;
    stream?.call.finish();
  };

  /** Fails all batches in flight and discards the stream. The next batch opens a new one. */
  private fail(stream: Stream, error: KvError): void {
    if (stream !== this.stream) return;
    this.stream = undefined;
    stream.call.cancel();
    const lost = [...this.flying.values()];
    this.flying.clear();
    this.bytes = 0;
    for (const { stopSilence, done } of lost) {
      stopSilence();
      done(error, undefined);
    }
  }
}

function brokenError(endpoint: string, text: string, cause?: unknown): KvError {
  return new KvError(`${endpoint}: ${text} while a request was under way`, {
    code: 'KV_UNKNOWN_OUTCOME',
    outcome: 'unknown',
    unreachable: true,
    cause,
  });
}

/** A stream error with one of these codes also applies to each batch on the stream. */
const ofStream: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'KV_TOO_LARGE',
  'KV_UNIMPLEMENTED',
  'KV_WRONG_CLUSTER',
  'KV_UNAUTHENTICATED',
]);

/**
 * Returns the error for the batches of a stream that ended. Most stream errors reveal only that a
 * batch got no reply, so its outcome is unknown.
 */
function errorOfStream(end: CallEnd, endpoint: string): KvError {
  if (end.kind === 'status' && end.status['grpc-status'] === '0')
    return brokenError(endpoint, 'the node ended the stream');
  const known = errorOfEnd(end, endpoint);
  if (ofStream.has(known.code) || known.fields.unreachable === true) return known;
  return brokenError(endpoint, `the stream broke (${known.message})`, known);
}
