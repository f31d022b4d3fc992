/**
 * Runs one Topology.Watch stream to one node over a dedicated connection. Clients use it, and so do
 * nodes without a metadata replica. Missed heartbeats reveal a node that is still connected but no
 * longer responds.
 *
 * This module does not use grpc-js, whose connections keep the process alive while a stream is
 * open.
 */
import { connect, type ClientHttp2Stream, type IncomingHttpHeaders } from 'node:http2';
import type { Socket } from 'node:net';
import { createCodec } from '../../proto/definitions.js';
import { dialPlain, dialUrl, type Dial } from '../../proto/dial.js';
import type { WatchEvent, WatchRequest } from '../../proto/messages.js';

/** The timeout for the first event, which allows for connecting and for a busy node. */
const firstEventTimeoutMs = 5000;
/** The watch ends when no event has arrived for this many heartbeat intervals. */
const missedHeartbeatsMax = 3;
/**
 * The largest event is a full topology: 16384 slot ranges of 20 bytes and 1024 shards, plus the
 * same data as JSON.
 */
const eventBytesMax = 16 * 1024 * 1024;
const grpcFrameHeaderBytes = 5;

const requestCodec = createCodec<WatchRequest>('quorate.v1.WatchRequest');
const eventCodec = createCodec<WatchEvent>('quorate.v1.WatchEvent');

export interface TopologyWatchOptions {
  /** The node's client address, as host:port. */
  readonly endpoint: string;
  readonly request: WatchRequest;
  /** Request headers in addition to the standard gRPC ones. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Calls `fire` after `ms` milliseconds, and returns a function that cancels the timer. */
  readonly startTimer: (ms: number, fire: () => void) => () => void;
  /** Opens the connection. Defaults to plain TCP. */
  readonly dial?: Dial;
  /** Whether the connection keeps the process alive. */
  readonly keepsProcessAlive: boolean;
  /** Called for each event. An exception from this callback ends the watch. */
  readonly onEvent: (event: WatchEvent) => void;
  /** Called once with the reason when the watch ends, unless the caller stopped it. */
  readonly onEnd: (reason: string) => void;
}

/**
 * Starts a watch and returns a function that stops it. A malformed address ends the watch
 * asynchronously, as an unreachable one does.
 */
export function watchTopology(options: TopologyWatchOptions): () => void {
  let watch: WatchStream;
  try {
    watch = new WatchStream(options);
  } catch (error) {
    return options.startTimer(0, () => {
      options.onEnd(
        `'${options.endpoint}' is no address that can be connected to: ${String(error)}`,
      );
    });
  }
  return () => {
    watch.end(undefined);
  };
}

class WatchStream {
  private readonly options: TopologyWatchOptions;
  private readonly session: ReturnType<typeof connect>;
  private socket: Socket | undefined;
  private unparsedBytes: Buffer = Buffer.alloc(0);
  private cancelTimeout: () => void = () => undefined;
  private ended = false;

  constructor(options: TopologyWatchOptions) {
    this.options = options;
    const { dial = dialPlain } = options;
    this.session = connect(`http://${options.endpoint}`, {
      createConnection: (authority) => (this.socket = dialUrl(dial, authority)),
      // Server push is disabled because errors on a pushed stream would have no listener.
      settings: { initialWindowSize: 1024 * 1024, enablePush: false },
    });
    if (!options.keepsProcessAlive) {
      this.session.unref();
      // If the host name has several addresses, each attempt creates a new socket, which must be
      // unreferenced again.
      this.session.on('connect', () => {
        this.session.unref();
      });
    }
    this.session.on('error', (error: Error) => {
      this.end(error.message);
    });
    this.startStream(
      this.session.request({
        ':method': 'POST',
        ':path': '/quorate.v1.Topology/Watch',
        'content-type': 'application/grpc+proto',
        te: 'trailers',
        ...options.headers,
      }),
    );
    this.resetTimeout(firstEventTimeoutMs);
  }

  /** Ends the watch. `onEnd` is called only if there is a reason. */
  end(reason: string | undefined): void {
    if (this.ended) return;
    this.ended = true;
    this.cancelTimeout();
    this.session.destroy();
    // A session does not destroy a socket that is still connecting, and that socket would keep the
    // process alive.
    this.socket?.destroy();
    if (reason !== undefined) this.options.onEnd(reason);
  }

  private startStream(stream: ClientHttp2Stream): void {
    const onStatus = (headers: IncomingHttpHeaders): void => {
      const status = headers['grpc-status'];
      if (status !== undefined)
        this.end(`status ${String(status)}: ${String(headers['grpc-message'] ?? '')}`);
    };
    stream.on('response', onStatus);
    stream.on('trailers', onStatus);
    stream.on('data', (bytes: Buffer) => {
      this.onData(bytes);
    });
    stream.on('error', (error) => {
      this.end(error.message);
    });
    stream.on('close', () => {
      this.end('the stream was closed');
    });
    const request = requestCodec.encode(this.options.request);
    const prefix = Buffer.alloc(grpcFrameHeaderBytes);
    prefix.writeUInt32BE(request.byteLength, 1);
    stream.end(Buffer.concat([prefix, request]));
  }

  private onData(bytes: Buffer): void {
    this.unparsedBytes = Buffer.concat([this.unparsedBytes, bytes]);
    while (!this.ended && this.unparsedBytes.byteLength >= grpcFrameHeaderBytes) {
      const frameEnd = grpcFrameHeaderBytes + this.unparsedBytes.readUInt32BE(1);
      if (this.unparsedBytes[0] !== 0 || frameEnd > eventBytesMax) {
        this.end('a compressed or too large event');
      } else if (this.unparsedBytes.byteLength < frameEnd) return;
      else {
        const message = this.unparsedBytes.subarray(grpcFrameHeaderBytes, frameEnd);
        this.unparsedBytes = this.unparsedBytes.subarray(frameEnd);
        this.deliverEvent(message);
      }
    }
  }

  /**
   * Decodes and delivers one event. A malformed or rejected event ends the watch, so the caller can
   * try another node.
   */
  private deliverEvent(message: Buffer): void {
    try {
      const event = eventCodec.decode(message);
      this.resetTimeout((event.heartbeatMs ?? 0) * missedHeartbeatsMax || firstEventTimeoutMs);
      this.options.onEvent(event);
    } catch (error) {
      this.end(`a malformed event: ${String(error)}`);
    }
  }

  private resetTimeout(ms: number): void {
    this.cancelTimeout();
    this.cancelTimeout = this.options.startTimer(ms, () => {
      this.end(`nothing was heard for ${ms} ms`);
    });
  }
}
