/**
 * The server-side state of one HTTP/2 stream: its flow-control windows and the unsent parts of its
 * response.
 */

/** Receives the body and the life cycle events of one request. */
export interface StreamConsumer {
  /**
   * Called with each chunk of the body. The chunk aliases the receive buffer, so copy any part that
   * is kept for long.
   */
  onData(bytes: Buffer): void;
  /** Called when the request body is complete. */
  onEnd(): void;
  /**
   * Called if the stream is aborted before its response has been sent, so that no client waits for
   * a reply any more. This is the last callback.
   */
  onAborted(code: number): void;
  /** Called when the whole response has been written. */
  onResponseSent?(): void;
}

/** The operations that a stream needs from its connection. */
export interface StreamOwner {
  /** Schedules the stream's queued output for sending. */
  sendSoon(stream: ServerStream): void;
  /** Returns `bytes` to the stream's receive window, because the consumer has processed them. */
  markConsumed(stream: ServerStream, bytes: number): void;
  reset(stream: ServerStream, code: number): void;
}

export class ServerStream {
  readonly id: number;
  /**
   * The number of DATA bytes that the peer allows on this stream. It can be negative after the peer
   * has lowered its initial window.
   */
  sendWindow: number;
  /** The number of bytes that the peer may still send on this stream. */
  receiveWindow: number;
  /** The bytes that were consumed but not yet returned to the peer in a WINDOW_UPDATE. */
  unacknowledgedBytes = 0;
  /** The number of body bytes still expected, if the request has a `content-length`. */
  expectedBytes: number | undefined;
  /** True once the peer has sent END_STREAM. */
  remoteEnded = false;
  /** True once the stream is closed in both directions. */
  closed = false;
  /** True while the stream is in the frame sender's queue. */
  queued = false;
  /** True for an answered stream that only a reset can end. That reset is not rate-limited. */
  endsByReset = false;
  consumer: StreamConsumer | undefined;
  /** Called when the queued body has drained to the sender's low-water mark. */
  onDrain: (() => void) | undefined;

  // The unsent parts of the response, in sending order: headers, body and trailers.
  headers: Uint8Array | undefined;
  body: Uint8Array[] = [];
  bodyBytes = 0;
  trailers: Uint8Array | undefined;

  private readonly owner: StreamOwner;

  constructor(owner: StreamOwner, id: number, windows: { send: number; receive: number }) {
    this.owner = owner;
    this.id = id;
    this.sendWindow = windows.send;
    this.receiveWindow = windows.receive;
  }

  /** Queues the encoded response headers. Call this once, before the body. */
  sendHeaders(block: Uint8Array): void {
    if (this.closed) return;
    this.headers = block;
    this.owner.sendSoon(this);
  }

  /**
   * Queues body bytes, which are sent as flow control allows. The caller must not modify `bytes`
   * afterwards.
   */
  sendBody(bytes: Uint8Array): void {
    if (this.closed) return;
    // Use an array literal for the first chunk, because `push` on an empty array allocates 17
    // elements.
    if (this.body.length === 0) this.body = [bytes];
    else this.body.push(bytes);
    this.bodyBytes += bytes.length;
    this.owner.sendSoon(this);
  }

  /**
   * Queues the header block that ends the response: the trailers, or the only block of a response
   * without a body.
   */
  end(block: Uint8Array): void {
    if (this.closed) return;
    this.trailers = block;
    this.owner.sendSoon(this);
  }

  /**
   * Reports that the consumer has processed `bytes` bytes of the request body, so that the peer may
   * send more.
   */
  markConsumed(bytes: number): void {
    this.owner.markConsumed(this, bytes);
  }

  /** Enlarges the receive window for the rest of the stream, so that a distant peer can fill its link. */
  widenWindow(bytes: number): void {
    this.owner.markConsumed(this, bytes);
  }

  /**
   * Resets the stream with an error code and discards its unsent output. The consumer is not
   * notified.
   */
  reset(code: number): void {
    this.consumer = undefined;
    if (!this.closed) this.owner.reset(this, code);
  }
}
