/**
 * The output side of an HTTP/2 connection. It coalesces the frames queued by one burst of work,
 * such as the replies to all writes of a Raft command, into one socket write. Control frames go
 * first. Responses follow in round-robin order, as far as the flow-control windows and the socket
 * allow, and the rest waits in a bounded queue.
 */
import type { Duplex } from 'node:stream';
import {
  ErrorCode,
  Flag,
  frameBytesMax,
  FrameType,
  frameHeaderBytes,
  resetFrame,
  windowDefault,
  writeFrameHeader,
} from './frames.js';
import { zeroTableSizeUpdate } from './hpack-encoder.js';
import type { ServerStream } from './server-stream.js';
import type { SkippedStreams } from './skipped-streams.js';
import { copyBytes } from '../../runtime/bytes.js';

/** The number of bytes that one stream may send before the next stream gets its turn. */
const quantumBytes = 64 * 1024;
/** The target size of one socket write. The next write follows when the socket has drained. */
const writeBytesMax = 256 * 1024;
/**
 * The low-water mark: a stream may produce more data once its queued body has shrunk to this size.
 */
const lowWaterBytes = 16 * 1024;

const slabBytes = 64 * 1024;

/**
 * A bump allocator for outgoing frames, shared by all connections of a port. Memory that was handed
 * to a socket is never reused.
 */
export class Slab {
  private buffer = Buffer.allocUnsafeSlow(slabBytes);
  private usedBytes = 0;
  private batchStartOffset = 0;
  private earlierBatchBuffers: Buffer[] = [];
  /** The number of bytes allocated since the last `takeBatch`. */
  bytes = 0;

  /**
   * Allocates `length` bytes, at most `slabBytes`, and returns the buffer and offset to write them
   * at.
   */
  allocate(length: number): { readonly out: Buffer; readonly at: number } {
    if (this.usedBytes + length > slabBytes) {
      if (this.usedBytes > this.batchStartOffset)
        this.earlierBatchBuffers.push(this.buffer.subarray(this.batchStartOffset, this.usedBytes));
      this.buffer = Buffer.allocUnsafeSlow(slabBytes);
      this.usedBytes = 0;
      this.batchStartOffset = 0;
    }
    const at = this.usedBytes;
    this.usedBytes += length;
    this.bytes += length;
    return { out: this.buffer, at };
  }

  /** Returns the buffers written since the previous call, and starts a new batch. */
  takeBatch(): Buffer[] {
    const pieces = this.earlierBatchBuffers;
    if (this.usedBytes > this.batchStartOffset)
      pieces.push(this.buffer.subarray(this.batchStartOffset, this.usedBytes));
    this.batchStartOffset = this.usedBytes;
    this.earlierBatchBuffers = [];
    this.bytes = 0;
    return pieces;
  }
}

export interface FrameSenderOptions {
  readonly socket: Duplex;
  readonly slab: Slab;
  /** The refused streams. Each write includes the responses that they have held back. */
  readonly skipped: SkippedStreams;
  readonly controlFramesMax: number;
  /** Schedules a call of `flush` for after the currently running code. */
  readonly flushSoon: () => void;
  /** Called when a stream's last frame has been written. */
  readonly onSent: (stream: ServerStream) => void;
  /** Called when too many control frames are queued because the peer does not read. */
  readonly onOverflow: (what: string) => void;
}

export class FrameSender {
  /**
   * The connection's flow-control window: the number of DATA bytes that the peer currently allows.
   */
  window = windowDefault;
  private readonly options: FrameSenderOptions;
  private controlFrames: Uint8Array[] = [];
  private streamQueue: ServerStream[] = [];
  private writtenBytes = 0;
  private isFirstHeaderBlock = true;

  constructor(options: FrameSenderOptions) {
    this.options = options;
    // Flush via the connection's callback, because a closing connection may be waiting for this
    // drain event.
    options.socket.on('drain', options.flushSoon);
  }

  get idle(): boolean {
    return this.controlFrames.length === 0 && this.streamQueue.length === 0;
  }

  get hasWritten(): boolean {
    return this.writtenBytes > 0;
  }

  /** Queues an encoded control frame, which is sent before any waiting responses. */
  sendControl(frame: Uint8Array): void {
    if (this.controlFrames.length >= this.options.controlFramesMax) {
      this.options.onOverflow(
        `${this.controlFrames.length} control frames that the client does not read`,
      );
      return;
    }
    this.controlFrames.push(frame);
    this.options.flushSoon();
  }

  /**
   * Schedules a stream for sending. Called when it has new data or its flow-control window has
   * grown.
   */
  add(stream: ServerStream): void {
    if (stream.queued || stream.closed) return;
    stream.queued = true;
    // Use an array literal for the first stream, because `push` on an empty array allocates 17 elements.
    if (this.streamQueue.length === 0) this.streamQueue = [stream];
    else this.streamQueue.push(stream);
    this.options.flushSoon();
  }

  /** The total number of bytes that the socket has passed to the operating system. */
  get flushedBytes(): number {
    return this.writtenBytes - this.options.socket.writableLength;
  }

  /** Discards the unsent response of a closed stream. */
  discardOutput(stream: ServerStream): void {
    stream.body = [];
    stream.bodyBytes = 0;
    stream.headers = undefined;
    stream.trailers = undefined;
  }

  flush(): void {
    const { socket, slab, skipped } = this.options;
    if (socket.writableNeedDrain || !socket.writable) return;
    for (const frame of this.controlFrames) appendFrame(slab, frame);
    if (this.controlFrames.length > 0) this.controlFrames = [];
    if (skipped.hasHeld)
      for (const streamId of skipped.takeHeld())
        this.writeHeaderBlock(streamId, skipped.response, Flag.END_STREAM);
    const { streamQueue } = this;
    this.streamQueue = [];
    // Streams that have had their turn are requeued behind those that have not.
    const requeued: ServerStream[] = [];
    let more = false;
    for (const stream of streamQueue) {
      stream.queued = false;
      if (stream.closed) continue;
      const isTurn = slab.bytes < writeBytesMax;
      if (isTurn) this.writeStream(stream);
      if (stream.closed || stream.queued || !hasPendingOutput(stream)) continue;
      const blocked = stream.headers === undefined && stream.bodyBytes > 0;
      // A stream blocked by its own window leaves the queue. Its next WINDOW_UPDATE adds it again.
      if (blocked && stream.sendWindow <= 0) continue;
      stream.queued = true;
      (isTurn ? requeued : this.streamQueue).push(stream);
      more ||= !(blocked && this.window <= 0);
    }
    for (const stream of requeued) this.streamQueue.push(stream);
    this.write(slab.takeBatch());
    if (more) this.options.flushSoon();
  }

  private write(pieces: readonly Buffer[]): void {
    const { socket } = this.options;
    // Copy data that has to wait for a slow peer, so that it does not keep the whole slab alive.
    const isSlow = socket.writableLength > 0;
    for (const { length } of pieces) this.writtenBytes += length;
    if (pieces.length > 1) socket.cork();
    for (const piece of pieces) socket.write(isSlow ? copyBytes(piece) : piece);
    if (pieces.length > 1) socket.uncork();
  }

  private writeStream(stream: ServerStream): void {
    const { slab, onSent } = this.options;
    if (stream.headers !== undefined) {
      this.writeHeaderBlock(stream.id, stream.headers, 0);
      stream.headers = undefined;
    }
    if (stream.bodyBytes > 0) this.writeBody(stream);
    if (stream.bodyBytes > 0 || stream.trailers === undefined) return;
    this.writeHeaderBlock(stream.id, stream.trailers, Flag.END_STREAM);
    stream.trailers = undefined;
    // If the request is still arriving, tell the client to stop sending it.
    if (!stream.remoteEnded) appendFrame(slab, resetFrame(stream.id, ErrorCode.NO_ERROR));
    onSent(stream);
  }

  private writeBody(stream: ServerStream): void {
    const before = stream.bodyBytes;
    let allowed = Math.min(before, stream.sendWindow, this.window, quantumBytes);
    while (allowed > 0) {
      const length = Math.min(allowed, frameBytesMax);
      const { out, at } = this.options.slab.allocate(frameHeaderBytes + length);
      writeFrameHeader(out, at, { length, type: FrameType.DATA, flags: 0, streamId: stream.id });
      takeBody(stream, out, at + frameHeaderBytes, length);
      allowed -= length;
    }
    const sent = before - stream.bodyBytes;
    stream.sendWindow -= sent;
    this.window -= sent;
    if (before > lowWaterBytes && stream.bodyBytes <= lowWaterBytes) stream.onDrain?.();
  }

  /**
   * Writes a header block as a HEADERS frame, followed by as many CONTINUATION frames as needed.
   */
  private writeHeaderBlock(streamId: number, block: Uint8Array, endStream: number): void {
    const whole = this.isFirstHeaderBlock ? Buffer.concat([zeroTableSizeUpdate, block]) : block;
    this.isFirstHeaderBlock = false;
    for (let from = 0; from === 0 || from < whole.length; from += frameBytesMax) {
      const length = Math.min(whole.length - from, frameBytesMax);
      const last = from + length === whole.length ? Flag.END_HEADERS : 0;
      const type = from === 0 ? FrameType.HEADERS : FrameType.CONTINUATION;
      const { out, at } = this.options.slab.allocate(frameHeaderBytes + length);
      writeFrameHeader(out, at, {
        length,
        type,
        flags: last | (from === 0 ? endStream : 0),
        streamId,
      });
      out.set(
        from === 0 && last !== 0 ? whole : whole.subarray(from, from + length),
        at + frameHeaderBytes,
      );
    }
  }
}

function hasPendingOutput({ headers, bodyBytes, trailers }: ServerStream): boolean {
  return headers !== undefined || bodyBytes > 0 || trailers !== undefined;
}

function appendFrame(slab: Slab, frame: Uint8Array): void {
  const { out, at } = slab.allocate(frame.length);
  out.set(frame, at);
}

/** Moves `bytes` bytes from the front of the stream's queued body into `out`. */
function takeBody(stream: ServerStream, out: Buffer, from: number, bytes: number): void {
  const end = from + bytes;
  let at = from;
  let used = 0;
  while (at < end) {
    const piece = stream.body[used];
    if (piece === undefined) break;
    const length = Math.min(piece.length, end - at);
    out.set(length === piece.length ? piece : piece.subarray(0, length), at);
    at += length;
    if (length === piece.length) used += 1;
    else stream.body[used] = piece.subarray(length);
  }
  if (used === stream.body.length) stream.body = [];
  else stream.body.splice(0, used);
  stream.bodyBytes -= bytes;
}
