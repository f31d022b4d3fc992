/**
 * The client side of one gRPC call over HTTP/2: sends messages, receives messages, and reports
 * exactly once how the call ended.
 */
import { constants, type ClientHttp2Stream, type IncomingHttpHeaders } from 'node:http2';
import { framePrefixBytes, frameMessage, encodeFramePrefix } from './grpc-frame.js';
import type { NodeConnection } from './node-connection.js';
import { GrpcStatus, statusToError } from './status.js';
import { explainTlsFailure } from './tls-problem.js';

/** The size limit of a received message. */
export const receivedMessageBytesMax = 64 * 1024 * 1024;

/**
 * A longer message is written in chunks of this size, and the arrival of each chunk counts as
 * progress.
 */
const uploadChunkBytes = 128 * 1024;

/**
 * These errors prove that the request was never sent: the node had sent GOAWAY, or the connection
 * ran out of stream ids.
 */
const neverSentErrorCodes: ReadonlySet<unknown> = new Set([
  'ERR_HTTP2_GOAWAY_SESSION',
  'ERR_HTTP2_OUT_OF_STREAMS',
]);

/** Describes how a call ended: with a gRPC status from the node, or with a transport failure. */
export type CallEnd =
  /** The node sent headers or trailers with `grpc-status`, which is 0 on success. */
  | { readonly kind: 'status'; readonly status: IncomingHttpHeaders }
  | {
      readonly kind: 'broken';
      readonly cause: Error;
      /** True if the node certainly did not process the request. */
      readonly neverProcessed: boolean;
      /**
       * Explains the TLS failure, if certificates or options must change before a connection can
       * succeed.
       */
      readonly tlsProblem: string | undefined;
    };

export interface CallEvents {
  readonly onMessage: (message: Buffer) => void;
  /** Called exactly once, after the last message, and never synchronously from the constructor. */
  readonly onEnd: (end: CallEnd) => void;
}

/** Sends a call that was held back, or ends it unsent with `failure`. */
export type ReleaseCall = (failure: CallEnd | undefined) => void;

/**
 * Holds a call back until it calls `release`, which it never does synchronously. Returns a function
 * that withdraws the call.
 */
export type HoldCall = (release: ReleaseCall) => () => void;

export class GrpcCall {
  receivedBytes = 0;
  private readonly connection: NodeConnection;
  /** The stream is undefined while the call is held back, and if it has ended without being sent. */
  private stream: ClientHttp2Stream | undefined;
  /** Withdraws a call that is held back. */
  private withdraw: (() => void) | undefined;
  private readonly events: CallEvents;
  private status: IncomingHttpHeaders | undefined;
  private chunks: Buffer[] = [];
  private bufferedBytes = 0;
  /**
   * The bytes needed to make progress: the frame prefix at first, and the whole frame once its
   * length is known.
   */
  private neededBytes = framePrefixBytes;
  private ended = false;
  /**
   * Frames that wait while the call is held back, or while a long message is uploaded. An `undefined`
   * element marks the end of the stream.
   */
  private readonly unsentFrames: (Uint8Array | undefined)[] = [];
  private isUploading = false;

  /**
   * Starts the call; `headers` must include ":path". Throws if the connection accepts no more
   * calls.
   */
  constructor(
    connection: NodeConnection,
    headers: Readonly<Record<string, string>>,
    events: CallEvents,
    hold?: HoldCall,
  ) {
    this.connection = connection;
    this.events = events;
    if (hold === undefined) {
      this.openStream(headers);
      return;
    }
    const withdraw = hold((failure) => {
      if (this.ended) return;
      this.withdraw = undefined;
      const end = failure ?? this.sendHeldFrames(headers);
      connection.removeCall();
      if (end !== undefined) this.end(end);
    });
    // A call that is held back is in flight too, so it counts toward the connection's limit and keeps the process alive.
    connection.addCall();
    this.withdraw = () => {
      withdraw();
      connection.removeCall();
    };
  }

  send(message: Uint8Array): void {
    this.write(frameMessage(message));
  }

  /** Sends an optional last message and half-closes the stream. The node can still reply. */
  finish(message?: Uint8Array): void {
    const frame = message && frameMessage(message);
    if (this.stream && !this.isUploading && (frame?.byteLength ?? 0) <= uploadChunkBytes) {
      this.stream.end(frame);
      return;
    }
    if (frame !== undefined) this.write(frame);
    this.write(undefined);
  }

  /** Works like `finish` for a message that consists of these parts, and copies none of them. */
  finishInParts(parts: readonly Uint8Array[]): void {
    const prefix = encodeFramePrefix(parts.reduce((sum, { length }) => sum + length, 0));
    for (const part of [prefix, ...parts, undefined]) this.write(part);
  }

  /** Stops reading, so that HTTP/2 flow control holds the node back. Messages of the current chunk still arrive. */
  pause(): void {
    this.stream?.pause();
  }

  resume(): void {
    this.stream?.resume();
  }

  /** Cancels the call. No further events are delivered. */
  cancel(): void {
    this.ended = true;
    this.withdraw?.();
    this.withdraw = undefined;
    this.stream?.close(constants.NGHTTP2_CANCEL);
    // A paused stream closes only after its buffered data has been read.
    this.stream?.resume();
  }

  private openStream(headers: Readonly<Record<string, string>>): void {
    const stream = this.connection.open(headers);
    this.stream = stream;
    stream.on('response', (fields) => {
      if (fields['grpc-status'] !== undefined) this.status = fields;
      else if (fields[':status'] !== 200)
        stream.destroy(
          new Error(`HTTP status ${String(fields[':status'])}: no gRPC is spoken there`),
        );
    });
    stream.on('trailers', (fields) => {
      this.status = fields;
    });
    stream.on('data', (chunk: Buffer) => {
      this.onData(chunk);
    });
    stream.on('end', () => {
      // A node may reply before it has read the whole request. Ending our side lets the stream emit
      // 'close'.
      stream.end();
    });
    stream.on('error', (cause) => {
      this.end(this.describeFailure(cause));
    });
    stream.on('close', () => {
      const { status } = this;
      if (status?.['grpc-status'] === undefined) {
        const cause = new Error(`the stream was closed with code ${stream.rstCode}`);
        this.end(this.describeFailure(cause));
        return;
      }
      if (isFromOtherCluster(status)) this.connection.abandonAddress();
      this.end({ kind: 'status', status });
    });
  }

  /** Sends a call that was held back. Returns its end if the connection has closed in the meantime. */
  private sendHeldFrames(headers: Readonly<Record<string, string>>): CallEnd | undefined {
    if (!this.connection.acceptsCalls) {
      const cause = new Error('the connection closed before the call was sent');
      return { kind: 'broken', cause, neverProcessed: true, tlsProblem: undefined };
    }
    this.openStream(headers);
    for (const frame of this.unsentFrames.splice(0)) this.write(frame);
    return undefined;
  }

  private write(bytes: Uint8Array | undefined): void {
    const { stream } = this;
    if (stream === undefined || this.isUploading) this.unsentFrames.push(bytes);
    else if (bytes === undefined) stream.end();
    else if (bytes.byteLength <= uploadChunkBytes) stream.write(bytes);
    else this.uploadInChunks(stream, bytes);
  }

  /**
   * Writes a long message one chunk at a time, with a ping after each chunk to confirm its arrival.
   * If all chunks were queued at once, the pings would overtake them.
   */
  private uploadInChunks(stream: ClientHttp2Stream, bytes: Uint8Array): void {
    this.isUploading = true;
    stream.write(bytes.subarray(0, uploadChunkBytes), () => {
      // The call ended during the write, and the stream's events report how.
      if (!stream.writable) return;
      this.connection.pingToConfirmUpload();
      this.isUploading = false;
      for (const next of [bytes.subarray(uploadChunkBytes), ...this.unsentFrames.splice(0)])
        this.write(next);
    });
  }

  private end(end: CallEnd): void {
    if (this.ended) return;
    this.ended = true;
    this.events.onEnd(end);
  }

  private describeFailure(cause: Error): CallEnd {
    // When a connection fails, its streams report only a cancellation, and the real error is in
    // `cause`.
    const reason = cause.cause instanceof Error ? cause.cause : cause;
    const problem = explainTlsFailure(reason, this.stream?.rstCode);
    const neverProcessed =
      problem !== undefined ||
      !this.connection.wasConnected ||
      this.stream?.rstCode === constants.NGHTTP2_REFUSED_STREAM ||
      ('code' in cause && neverSentErrorCodes.has(cause.code));
    return { kind: 'broken', cause: reason, neverProcessed, tlsProblem: problem };
  }

  private onData(chunk: Buffer): void {
    this.connection.progress += chunk.length;
    this.receivedBytes += chunk.length;
    this.chunks.push(chunk);
    this.bufferedBytes += chunk.length;
    while (!this.ended && this.bufferedBytes >= this.neededBytes) {
      const [first] = this.chunks;
      const all = first?.length === this.bufferedBytes ? first : Buffer.concat(this.chunks);
      this.chunks = [all];
      const length = framePrefixBytes + all.readUInt32BE(1);
      if (all[0] !== 0 || length > receivedMessageBytesMax) {
        this.stream?.destroy(new Error('a reply is compressed, or larger than 64 MiB'));
        return;
      }
      this.neededBytes = length;
      if (this.bufferedBytes < length) return;
      this.deliverMessage(all, length);
    }
  }

  private deliverMessage(all: Buffer, length: number): void {
    this.bufferedBytes -= length;
    this.chunks = this.bufferedBytes === 0 ? [] : [all.subarray(length)];
    this.neededBytes = framePrefixBytes;
    this.events.onMessage(all.subarray(framePrefixBytes, length));
  }
}

function isFromOtherCluster(status: IncomingHttpHeaders): boolean {
  const mayBe = Number(status['grpc-status']) === GrpcStatus.FAILED_PRECONDITION;
  return mayBe && statusToError(status, '').code === 'KV_WRONG_CLUSTER';
}
