/**
 * The server side of one HTTP/2 connection (RFC 9113). It processes incoming frames, tracks stream
 * states and flow control, and answers protocol violations with the required stream or connection
 * error. It knows nothing about gRPC or the content of requests.
 */
import type { Duplex } from 'node:stream';
import { runAsMicrotask, type Cancel, type Clock } from '../../runtime/clock.js';
import { TokenBucket } from '../../runtime/token-bucket.js';
import { TransientMap } from '../../runtime/transient-map.js';
import { FrameReader } from './frame-reader.js';
import { FrameSender, type Slab } from './frame-sender.js';
import {
  ConnectionError,
  ErrorCode,
  Flag,
  FrameType,
  goawayFrame,
  pingAck,
  pingFrame,
  protocolError,
  resetFrame,
  Setting,
  settingsAck,
  settingsFrame,
  frameSizeError,
  streamIdMax,
  windowDefault,
  windowMax,
  windowUpdateFrame,
  type FrameHeader,
} from './frames.js';
import { appendContinuation, type PendingHeaderBlock } from './header-block.js';
import { HpackDecoder } from './hpack-decoder.js';
import type { HeaderField } from './hpack-table.js';
import {
  describeResetLimit,
  encodeServerPreface,
  tableBytesMax,
  type Http2Limits,
} from './limits.js';
import { checkPriority, readUint32Payload, stripPadding, stripPriority } from './payload.js';
import { readSettings } from './peer-settings.js';
import { parseRequestHead, type RequestHead } from './request-head.js';
import { ServerStream, type StreamConsumer, type StreamOwner } from './server-stream.js';
import { SkippedStreams, type Refusal, type SkippedStreamsOwner } from './skipped-streams.js';

/** Starts to serve a stream, and returns the consumer of its body. It may respond synchronously. */
export type StreamHandler = (stream: ServerStream) => StreamConsumer;

export interface ServerConnectionOptions {
  readonly socket: Duplex;
  readonly clock: Clock;
  readonly limits: Http2Limits;
  readonly slab: Slab;
  /**
   * Called with the headers of each new request. It returns a handler to serve the request, or a
   * refusal to answer it without reading its body (see `SkippedStreams`).
   */
  readonly onRequest: (head: RequestHead) => Refusal | StreamHandler;
  readonly onClosed: () => void;
  /** Returns true if it has given a received chunk back to the socket, to be parsed later. */
  readonly deferInput?: (chunk: Buffer) => boolean;
}

export class ServerConnection implements StreamOwner, SkippedStreamsOwner {
  private readonly options: ServerConnectionOptions;
  private readonly reader: FrameReader;
  private readonly decoder: HpackDecoder;
  private readonly sender: FrameSender;
  private readonly streams = new TransientMap<number, ServerStream>();
  private readonly skipped: SkippedStreams;
  /**
   * The ids of closed streams whose late frames are ignored: streams that this side closed while
   * the peer was still sending, and streams that the peer reset. The set keeps the newest `2 *
   * streamsMax` ids.
   */
  private readonly recentlyReset = new Set<number>();
  private readonly resetLimiter: TokenBucket;
  private readonly idleFrameLimiter: TokenBucket;
  private readonly flush: () => void;
  private readonly cancelPrefaceTimeout: Cancel;
  private cancelLinger: Cancel = () => undefined;
  /**
   * Cancels the timer for the final GOAWAY. It is set once the first GOAWAY of a graceful shutdown
   * has been sent.
   */
  private cancelGoawayTimer: Cancel | undefined;
  private isFlushScheduled = false;
  private streamsMax: number;
  private sawSettings = false;
  private pendingHeaders: PendingHeaderBlock | undefined;
  private lastStreamId = 0;
  /**
   * The highest accepted stream id, which GOAWAY reports. It stops increasing once the connection
   * is draining (RFC 9113, 6.8).
   */
  private lastAcceptedId = 0;
  /** The highest stream id that the peer passed over without opening it. */
  private lastUnusedId = 0;
  /** The initial send window for new streams, from the peer's SETTINGS. */
  private peerStreamWindow = windowDefault;
  private unacknowledgedBytes = 0;
  /**
   * True after either side has sent its final GOAWAY. The connection then closes when its last
   * stream does.
   */
  private isDraining = false;
  /** True once the connection has stopped processing input. */
  private ended = false;

  constructor(options: ServerConnectionOptions) {
    const { socket, clock, limits, slab } = options;
    this.options = options;
    this.streamsMax = limits.streamsMax;
    this.resetLimiter = new TokenBucket(clock, limits.resets);
    this.idleFrameLimiter = new TokenBucket(clock, limits.idleFrames);
    this.decoder = new HpackDecoder({ tableBytesMax, listBytesMax: limits.headerListBytesMax });
    this.reader = new FrameReader((head, payload) => {
      if (!this.ended) this.onFrame(head, payload);
    });
    this.flush = () => {
      this.flushNow();
    };
    this.skipped = new SkippedStreams(this, clock, limits.streamWindowBytes);
    this.sender = new FrameSender({
      socket,
      slab,
      skipped: this.skipped,
      controlFramesMax: limits.controlFramesMax,
      flushSoon: () => {
        this.flushSoon();
      },
      onSent: (stream) => {
        if (!stream.remoteEnded) this.rememberReset(stream.id);
        this.closeStream(stream);
        stream.consumer?.onResponseSent?.();
        // The response is complete, so the consumer gets no further calls.
        stream.consumer = undefined;
      },
      onOverflow: (what) => {
        this.fail(new ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, what));
      },
    });
    this.cancelPrefaceTimeout = clock.after(limits.prefaceMsMax, () => {
      if (!this.sawSettings) socket.destroy();
    });
    this.registerSocketHandlers();
    this.sendInitialSettings();
  }

  get streamCount(): number {
    return this.streams.size + this.skipped.size;
  }

  /**
   * Starts a graceful shutdown with two GOAWAY frames (RFC 9113, 6.8). The first tells the peer to
   * open no more streams, and the final one follows a round trip later. Streams already in transit
   * are served, because proxies do not retry a refused stream.
   */
  beginGracefulShutdown(): void {
    if (this.isDraining || this.ended || this.cancelGoawayTimer !== undefined) return;
    this.cancelGoawayTimer = this.options.clock.after(this.options.limits.roundTripMsMax, () => {
      this.sendGoaway();
    });
    this.sender.sendControl(goawayFrame(streamIdMax, ErrorCode.NO_ERROR));
    this.sender.sendControl(pingFrame());
  }

  /**
   * Sends the final GOAWAY. New streams are refused, and the connection closes when the open
   * streams have finished.
   */
  sendGoaway(): void {
    if (this.isDraining || this.ended) return;
    this.isDraining = true;
    this.sender.sendControl(goawayFrame(this.lastAcceptedId, ErrorCode.NO_ERROR));
  }

  raiseStreamLimit(streamsMax: number): void {
    this.streamsMax = streamsMax;
    this.sender.sendControl(settingsFrame([[Setting.MAX_CONCURRENT_STREAMS, streamsMax]]));
  }

  /** Closes the connection immediately. */
  destroy(): void {
    this.options.socket.destroy();
  }

  /** Closes the connection with ENHANCE_YOUR_CALM, and tells the peer which limit it exceeded. */
  closeForOverload(reason: string): void {
    this.fail(new ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, reason));
  }

  isCongested(): boolean {
    return this.options.socket.writableNeedDrain;
  }

  /** The total number of response bytes that have left the socket's write buffer. */
  get flushedBytes(): number {
    return this.sender.flushedBytes;
  }

  // The following methods implement StreamOwner.

  sendSoon(stream: ServerStream): void {
    this.sender.add(stream);
  }

  markConsumed(stream: ServerStream, bytes: number): void {
    if (stream.closed || stream.remoteEnded) return;
    stream.unacknowledgedBytes += bytes;
    if (stream.unacknowledgedBytes < this.options.limits.streamWindowBytes / 2) return;
    stream.receiveWindow += stream.unacknowledgedBytes;
    this.sendWindowUpdate(stream.id, stream.unacknowledgedBytes);
    stream.unacknowledgedBytes = 0;
  }

  reset(stream: ServerStream, code: number): void {
    if (!stream.remoteEnded) this.rememberReset(stream.id);
    this.closeStream(stream);
    this.sender.sendControl(resetFrame(stream.id, code));
  }

  // The following methods implement SkippedStreamsOwner.

  flushSoon(): void {
    if (this.isFlushScheduled) return;
    this.isFlushScheduled = true;
    runAsMicrotask(this.flush);
  }

  sendWindowUpdate(streamId: number, bytes: number): void {
    this.sender.sendControl(windowUpdateFrame(streamId, bytes));
  }

  promoteSkipped(streamId: number): ServerStream | undefined {
    const request = this.skipped.remove(streamId);
    if (request === undefined) return undefined;
    const stream = this.openStream(streamId);
    stream.remoteEnded = request === 'complete';
    stream.end(this.skipped.response);
    return stream;
  }

  /**
   * Returns the open stream that a frame is for. A skipped stream becomes an ordinary one, so that
   * trailers, resets and protocol violations have the same effect on both.
   */
  private findStream(streamId: number): ServerStream | undefined {
    return this.streams.get(streamId) ?? this.promoteSkipped(streamId);
  }

  private openStream(streamId: number): ServerStream {
    const windows = { send: this.peerStreamWindow, receive: this.options.limits.streamWindowBytes };
    const stream = new ServerStream(this, streamId, windows);
    this.streams.set(streamId, stream);
    return stream;
  }

  private registerSocketHandlers(): void {
    const { socket, onClosed, deferInput } = this.options;
    socket.on('data', (chunk: Buffer) => {
      if (deferInput?.(chunk) !== true) this.onBytes(chunk);
    });
    socket.on('error', () => {
      // Nothing to do here, because a 'close' event always follows.
    });
    socket.on('close', () => {
      this.ended = true;
      this.cancelPrefaceTimeout();
      this.cancelLinger();
      this.cancelGoawayTimer?.();
      this.abortAllStreams(ErrorCode.CANCEL);
      onClosed();
    });
  }

  private sendInitialSettings(): void {
    const { socket, limits } = this.options;
    if (socket.isPaused()) {
      // Wait for the client's SETTINGS, so that their acknowledgement can share this write.
      this.isFlushScheduled = true;
      socket.once('resume', runAsMicrotask.bind(undefined, this.flush));
      // If the client half-closes meanwhile, Node.js ends the socket before that microtask runs.
      socket.prependOnceListener('end', this.flush);
    }
    for (const frame of encodeServerPreface(limits)) this.sender.sendControl(frame);
  }

  private onBytes(chunk: Buffer): void {
    if (this.ended) return;
    try {
      this.reader.push(chunk);
    } catch (error) {
      if (!(error instanceof ConnectionError)) throw error;
      this.fail(error);
    }
    // A stream stays open while its refusal is held back. So write the refusals now if a drain waits
    // for them, or if the client may soon have no free stream for a lease renewal.
    if (this.skipped.hasHeld && (this.isDraining || this.streamCount > this.streamsMax / 2))
      this.flushSoon();
  }

  private flushNow(): void {
    this.isFlushScheduled = false;
    if (this.ended) return;
    this.sender.flush();
    if (this.isDraining && this.streamCount === 0 && this.sender.idle) this.finish();
  }

  /**
   * Closes the sending side after the last response, and destroys the socket once the peer has had
   * time to read it.
   */
  private finish(): void {
    const { socket, clock, limits } = this.options;
    this.ended = true;
    socket.end(() => {
      this.cancelLinger = clock.after(limits.drainedLingerMs, () => socket.destroy());
    });
  }

  /**
   * Handles a connection error by sending GOAWAY and ignoring all further input (RFC 9113, 5.4.1).
   */
  private fail({ code, message }: ConnectionError): void {
    if (this.ended) return;
    const { socket, clock, limits } = this.options;
    this.ended = true;
    // The server's first frame must be SETTINGS (RFC 9113, 3.4).
    const preface = this.sender.hasWritten ? [] : encodeServerPreface(limits);
    socket.end(Buffer.concat([...preface, goawayFrame(this.lastAcceptedId, code, message)]));
    // Give the peer a short time to read the GOAWAY, and then close even if it has not.
    this.cancelLinger = clock.after(limits.lingerMs, () => socket.destroy());
    this.abortAllStreams(code);
  }

  private abortAllStreams(code: number): void {
    this.skipped.clear();
    for (const stream of this.streams.values()) {
      this.closeStream(stream);
      stream.consumer?.onAborted(code);
    }
  }

  private onFrame(head: FrameHeader, payload: Buffer): void {
    const { type, streamId } = head;
    if (!this.sawSettings && (type !== FrameType.SETTINGS || (head.flags & Flag.ACK) !== 0)) {
      throw protocolError('the first frame is not SETTINGS');
    }
    if (this.pendingHeaders !== undefined) {
      if (type !== FrameType.CONTINUATION || streamId !== this.pendingHeaders.streamId) {
        throw protocolError('a header block is interrupted');
      }
      this.onContinuation(this.pendingHeaders, head, payload);
      return;
    }
    if (type === FrameType.DATA) this.onData(head, payload);
    else if (type === FrameType.HEADERS) this.onHeaders(head, payload);
    else if (type === FrameType.WINDOW_UPDATE) this.onWindowUpdate(streamId, payload);
    else if (type === FrameType.RST_STREAM) this.onReset(streamId, payload);
    else if (type === FrameType.SETTINGS) this.onSettings(head, payload);
    else if (type === FrameType.PING) this.onPing(head, payload);
    else if (type === FrameType.GOAWAY) this.onGoaway(streamId, payload);
    else if (type === FrameType.PRIORITY) this.onPriority(streamId, payload);
    else if (type === FrameType.PUSH_PROMISE) throw protocolError('PUSH_PROMISE from a client');
    else if (type === FrameType.CONTINUATION) throw protocolError('CONTINUATION without HEADERS');
    else this.countIdleFrame();
  }

  private onHeaders(head: FrameHeader, payload: Buffer): void {
    const { streamId, flags } = head;
    if (streamId === 0) throw protocolError('HEADERS on stream 0');
    const part = stripPriority(head, stripPadding(flags, payload));
    const endStream = (flags & Flag.END_STREAM) !== 0;
    if ((flags & Flag.END_HEADERS) !== 0) this.onHeaderBlock(streamId, part, endStream);
    else this.pendingHeaders = { streamId, endStream, parts: [part], bytes: part.length };
  }

  private onContinuation(block: PendingHeaderBlock, { flags }: FrameHeader, payload: Buffer): void {
    appendContinuation(block, payload, this.options.limits);
    if ((flags & Flag.END_HEADERS) === 0) return;
    this.pendingHeaders = undefined;
    this.onHeaderBlock(block.streamId, Buffer.concat(block.parts), block.endStream);
  }

  private onHeaderBlock(streamId: number, block: Buffer, endStream: boolean): void {
    // Decode the block even for a refused or closed stream, to keep the HPACK dynamic table in
    // sync.
    const fields = this.decoder.decode(block);
    if (streamId > this.lastStreamId) {
      this.onRequest(streamId, fields, endStream);
      return;
    }
    const stream = this.findStream(streamId);
    if (stream !== undefined) this.onTrailers(stream, fields, endStream);
    else this.onClosedStreamFrame(streamId, endStream);
  }

  private onRequest(
    streamId: number,
    fields: readonly HeaderField[] | undefined,
    endStream: boolean,
  ): void {
    if (streamId % 2 === 0) throw protocolError('a client opens a stream with an even id');
    if (streamId > this.lastStreamId + 2) this.lastUnusedId = streamId - 2;
    this.lastStreamId = streamId;
    if (!this.isDraining) this.lastAcceptedId = streamId;
    const head = fields === undefined ? undefined : parseRequestHead(fields);
    const full = this.isDraining || this.streamCount >= this.streamsMax;
    if (full) this.refuseStream(streamId, ErrorCode.REFUSED_STREAM, endStream);
    else if (fields === undefined)
      this.refuseStream(streamId, ErrorCode.ENHANCE_YOUR_CALM, endStream);
    else if (head === undefined) this.refuseStream(streamId, ErrorCode.PROTOCOL_ERROR, endStream);
    else this.acceptRequest(streamId, head, endStream);
  }

  private acceptRequest(streamId: number, head: RequestHead, endStream: boolean): void {
    const answer = this.options.onRequest(head);
    if (typeof answer !== 'function') {
      if (!this.ended) this.skipped.add(streamId, answer);
      if (endStream) this.skipped.skipData(streamId, 0, true);
      return;
    }
    const stream = this.openStream(streamId);
    stream.expectedBytes = head.contentLength;
    const consumer = answer(stream);
    // The callbacks may have overflowed the control frame queue, which closes the connection.
    if (this.ended) {
      this.closeStream(stream);
      consumer.onAborted(ErrorCode.CANCEL);
    }
    // The handler may have reset the stream synchronously.
    if (stream.closed) return;
    stream.consumer = consumer;
    if (endStream) this.endRequest(stream);
  }

  private onTrailers(
    stream: ServerStream,
    fields: readonly HeaderField[] | undefined,
    endStream: boolean,
  ): void {
    if (stream.remoteEnded) this.failStream(stream, ErrorCode.STREAM_CLOSED);
    else if (!endStream || fields?.every(({ isRegular }) => isRegular) !== true) {
      this.failStream(stream, ErrorCode.PROTOCOL_ERROR);
    } else this.endRequest(stream);
  }

  /**
   * Handles a frame for a closed stream. The frame is ignored if the stream was recently reset, and
   * is otherwise a connection error.
   */
  private onClosedStreamFrame(streamId: number, endStream: boolean): void {
    if (!this.recentlyReset.has(streamId)) {
      if (streamId <= this.lastUnusedId || streamId % 2 === 0) {
        throw protocolError(`stream ${streamId} is out of order`);
      }
      throw new ConnectionError(ErrorCode.STREAM_CLOSED, `stream ${streamId} is closed`);
    }
    if (endStream) this.recentlyReset.delete(streamId);
  }

  private onData({ streamId, flags, length }: FrameHeader, payload: Buffer): void {
    if (streamId === 0) throw protocolError('DATA on stream 0');
    this.checkOpened(streamId);
    const bytes = stripPadding(flags, payload);
    const endStream = (flags & Flag.END_STREAM) !== 0;
    this.replenishConnectionWindow(length);
    if (bytes.length === 0 && !endStream) this.countIdleFrame();
    if (this.skipped.skipData(streamId, length, endStream)) return;
    const stream = this.findStream(streamId);
    if (stream === undefined) {
      this.onClosedStreamFrame(streamId, endStream);
      return;
    }
    stream.receiveWindow -= length;
    if (stream.expectedBytes !== undefined) stream.expectedBytes -= bytes.length;
    if (!this.validateData(stream)) return;
    if (length > bytes.length) this.markConsumed(stream, length - bytes.length);
    if (endStream) stream.remoteEnded = true;
    if (bytes.length > 0) stream.consumer?.onData(bytes);
    if (endStream) this.endRequest(stream);
  }

  /**
   * Checks a stream after a DATA frame has been counted. If the frame broke a rule, resets the
   * stream and returns false.
   */
  private validateData(stream: ServerStream): boolean {
    if (stream.remoteEnded) this.failStream(stream, ErrorCode.STREAM_CLOSED);
    else if (stream.receiveWindow < 0) this.failStream(stream, ErrorCode.FLOW_CONTROL_ERROR);
    else if ((stream.expectedBytes ?? 0) < 0) this.failStream(stream, ErrorCode.PROTOCOL_ERROR);
    else return true;
    return false;
  }

  private endRequest(stream: ServerStream): void {
    stream.remoteEnded = true;
    if ((stream.expectedBytes ?? 0) > 0) this.failStream(stream, ErrorCode.PROTOCOL_ERROR);
    else stream.consumer?.onEnd();
  }

  private onWindowUpdate(streamId: number, payload: Buffer): void {
    const increment = readUint32Payload('WINDOW_UPDATE', payload) & windowMax;
    if (streamId === 0) {
      if (increment === 0) throw protocolError('WINDOW_UPDATE of 0');
      this.sender.window += increment;
      if (this.sender.window > windowMax) {
        throw new ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, 'a window over 2^31-1');
      }
      if (!this.sender.idle) this.flushSoon();
      return;
    }
    this.checkOpened(streamId);
    // The response to a skipped stream has no body, so its send window does not matter. Only the
    // illegal increment of 0 needs that stream, to reset it.
    const stream = increment === 0 ? this.findStream(streamId) : this.streams.get(streamId);
    if (stream === undefined) return;
    stream.sendWindow += increment;
    if (increment === 0) this.failStream(stream, ErrorCode.PROTOCOL_ERROR);
    else if (stream.sendWindow > windowMax) {
      this.failStream(stream, ErrorCode.FLOW_CONTROL_ERROR);
    } else if (stream.bodyBytes > 0) this.sender.add(stream);
  }

  private onReset(streamId: number, payload: Buffer): void {
    const code = readUint32Payload('RST_STREAM', payload);
    if (streamId === 0) throw protocolError('RST_STREAM on stream 0');
    this.checkOpened(streamId);
    const stream = this.findStream(streamId);
    if (stream === undefined) return;
    // No frame should follow RST_STREAM, but grpc-java may still have one queued.
    this.rememberReset(streamId);
    this.closeStream(stream);
    stream.consumer?.onAborted(code);
    if (!stream.endsByReset) this.countReset();
  }

  private onSettings({ streamId, flags }: FrameHeader, payload: Buffer): void {
    if (streamId !== 0) throw protocolError('SETTINGS on a stream');
    if ((flags & Flag.ACK) !== 0) {
      if (payload.length > 0) throw frameSizeError('an acknowledgement of SETTINGS with content');
      return;
    }
    if (this.sawSettings) this.countIdleFrame();
    this.sawSettings = true;
    // Only the window size matters. Responses never use the HPACK dynamic table, and their frames
    // are small enough for every peer.
    const streamWindow = readSettings(payload).initialWindowSize ?? this.peerStreamWindow;
    const change = streamWindow - this.peerStreamWindow;
    this.peerStreamWindow = streamWindow;
    if (change !== 0) for (const stream of this.streams.values()) this.changeWindow(stream, change);
    this.sender.sendControl(settingsAck);
  }

  /**
   * Adjusts an open stream's send window after the peer has changed the initial window size (RFC
   * 9113, 6.9.2).
   */
  private changeWindow(stream: ServerStream, change: number): void {
    stream.sendWindow += change;
    if (stream.sendWindow > windowMax) {
      throw new ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, 'a window over 2^31-1');
    }
    if (stream.bodyBytes > 0 && change > 0) this.sender.add(stream);
  }

  private onPing({ streamId, flags }: FrameHeader, payload: Buffer): void {
    if (streamId !== 0) throw protocolError('PING on a stream');
    if (payload.length !== 8) throw frameSizeError('a PING that is not 8 bytes');
    if ((flags & Flag.ACK) === 0) this.sender.sendControl(pingAck(payload));
    // The server's only PING follows its first GOAWAY, so an acknowledgement means that the round
    // trip is complete.
    else if (this.cancelGoawayTimer !== undefined) this.sendGoaway();
  }

  private onGoaway(streamId: number, payload: Buffer): void {
    if (streamId !== 0) throw protocolError('GOAWAY on a stream');
    if (payload.length < 8) throw frameSizeError('a GOAWAY of less than 8 bytes');
    this.isDraining = true;
    this.flushSoon();
  }

  private onPriority(streamId: number, payload: Buffer): void {
    if (streamId === 0) throw protocolError('PRIORITY on stream 0');
    if (payload.length === 5) {
      checkPriority(streamId, payload);
      this.countIdleFrame();
      return;
    }
    const stream = this.findStream(streamId);
    if (stream === undefined) throw frameSizeError('a PRIORITY that is not 5 bytes');
    this.failStream(stream, ErrorCode.FRAME_SIZE_ERROR);
  }

  /** Throws a connection error for a frame on a stream that was never opened (RFC 9113, 5.1). */
  private checkOpened(streamId: number): void {
    if (streamId > this.lastStreamId || streamId % 2 === 0) {
      throw protocolError(`stream ${streamId} has not been opened`);
    }
  }

  private failStream(stream: ServerStream, code: number): void {
    this.reset(stream, code);
    stream.consumer?.onAborted(code);
    this.countReset();
  }

  private refuseStream(streamId: number, code: number, endStream: boolean): void {
    if (!endStream) this.rememberReset(streamId);
    this.sender.sendControl(resetFrame(streamId, code));
    this.countReset();
  }

  /**
   * Counts a reset against its rate limit. Opening and resetting streams is free for the peer, but
   * costs this server work.
   */
  private countReset(): void {
    if (!this.resetLimiter.tryTake()) {
      const reason = describeResetLimit(this.options.limits.resets);
      throw new ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, reason);
    }
  }

  private countIdleFrame(): void {
    if (!this.idleFrameLimiter.tryTake()) {
      throw new ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, 'too many frames without content');
    }
  }

  private rememberReset(streamId: number): void {
    this.recentlyReset.add(streamId);
    if (this.recentlyReset.size <= 2 * this.options.limits.streamsMax) return;
    for (const oldest of this.recentlyReset) {
      this.recentlyReset.delete(oldest);
      break;
    }
  }

  private closeStream(stream: ServerStream): void {
    stream.closed = true;
    this.sender.discardOutput(stream);
    this.streams.delete(stream.id);
    if (this.isDraining) this.flushSoon();
  }

  /**
   * Replenishes the connection's receive window as soon as bytes arrive, so that an unread stream
   * cannot block the others.
   */
  private replenishConnectionWindow(bytes: number): void {
    this.unacknowledgedBytes += bytes;
    if (this.unacknowledgedBytes < this.options.limits.connectionWindowBytes / 2) return;
    this.sendWindowUpdate(0, this.unacknowledgedBytes);
    this.unacknowledgedBytes = 0;
  }
}
