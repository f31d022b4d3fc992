/**
 * A loopback HTTP/2 session between this process and its embedded grpc-js server. The relayed calls
 * of all clients share the session.
 *
 * nghttp2 closes a session whose client resets more than 1,000 streams in a burst, and Node.js 20
 * cannot raise that limit. A server may reset any number of streams, so a cancelled call is reset
 * from the server's end.
 */
import { connect, constants, type ClientHttp2Session, type ClientHttp2Stream } from 'node:http2';
import type { OutgoingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import type { Server } from '@grpc/grpc-js';
import { createInjector } from '../../grpc-js/grpc-js-server.js';
import { createSocketPair } from './socket-pair.js';

export interface LoopbackSessionOptions {
  /** The grpc-js server, with its services added and no port bound. */
  readonly server: Server;
  /**
   * The flow-control window per stream, which bounds the reply bytes buffered for a slow client.
   */
  readonly windowBytes: number;
  /** The directories in which the Unix socket may be created, in order of preference. */
  readonly directories: readonly string[];
  readonly onClosed: () => void;
}

export class LoopbackSession {
  readonly client: ClientHttp2Session;
  /** The total number of streams opened on this session. */
  streams = 0;
  /** The number of open streams, including cancelled ones that have not closed yet. */
  openStreams = 0;
  /** The server-side ends of the open streams, by stream id. */
  private readonly serverStreams = new Map<number | undefined, ServerHttp2Stream>();
  /** The ids of streams that were cancelled before they reached the server. */
  private readonly cancelledStreamIds = new Set<number | undefined>();

  /** Connects the session. Throws if no Unix socket can be created. */
  constructor({ server, windowBytes, directories, onClosed }: LoopbackSessionOptions) {
    const socket = createSocketPair(directories, (serverSocket) => {
      const { injector, http2Server } = createInjector(server);
      http2Server.on('stream', (stream: ServerHttp2Stream) => {
        this.onServerStream(stream);
      });
      serverSocket.once('close', () => {
        injector.destroy();
      });
      injector.injectConnection(serverSocket);
    });
    this.client = connect('http://localhost', {
      createConnection: () => socket,
      settings: { initialWindowSize: windowBytes },
      // This limit, in MiB, is effectively off, because reaching it would fail the calls of all
      // clients. `RequestBudget` bounds the memory instead.
      maxSessionMemory: 65_536,
    });
    this.client.on('error', () => {
      // The session's streams fail on their own, and the next call opens a new session.
      this.client.destroy();
    });
    this.client.on('close', onClosed);
  }

  get acceptsCalls(): boolean {
    return !this.client.destroyed && !this.client.closed;
  }

  /** Opens a stream. Throws for headers that Node.js refuses to send. */
  request(headers: OutgoingHttpHeaders): ClientHttp2Stream {
    this.streams += 1;
    const stream = this.client.request(headers, { endStream: false });
    this.openStreams += 1;
    return stream.once('close', () => (this.openStreams -= 1));
  }

  cancel(stream: ClientHttp2Stream): void {
    // Discard unread data, because Node.js destroys a stream only after its last bytes have been
    // read.
    stream.resume();
    if (stream.closed) return;
    const { id } = stream;
    if (id === undefined) {
      stream.once('ready', () => {
        this.cancel(stream);
      });
      return;
    }
    const serverEnd = this.serverStreams.get(id);
    if (serverEnd !== undefined) serverEnd.close(constants.NGHTTP2_CANCEL);
    else {
      this.cancelledStreamIds.add(id);
      stream.once('close', () => this.cancelledStreamIds.delete(id));
    }
  }

  private onServerStream(stream: ServerHttp2Stream): void {
    const { id } = stream;
    this.serverStreams.set(id, stream);
    stream.once('close', () => this.serverStreams.delete(id));
    if (this.cancelledStreamIds.has(id)) stream.close(constants.NGHTTP2_CANCEL);
  }
}
