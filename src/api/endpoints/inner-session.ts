/**
 * An HTTP/2 session of this process with a grpc-js server inside it. The calls of all clients share it.
 *
 * nghttp2 ends a session whose client resets more than 1,000 streams in a burst, and Node.js 20 has no option for that.
 * A server may reset any number of streams. So a cancelled call is reset from the server's end (rule D74).
 */
import { EventEmitter } from 'node:events';
import { connect, constants, type ClientHttp2Session, type ClientHttp2Stream } from 'node:http2';
import type { OutgoingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import { ServerCredentials, type Server } from '@grpc/grpc-js';
import { socketPair } from './socket-pair.js';

export interface InnerSessionOptions {
  /** Has its services added already and listens nowhere. */
  readonly server: Server;
  /** Bytes of a reply that the session takes before the client has read them. */
  readonly windowBytes: number;
  /** Where the socket may be created. */
  readonly directories: readonly string[];
  readonly onClosed: () => void;
}

export class InnerSession {
  readonly client: ClientHttp2Session;
  /** How many streams it has had. */
  streams = 0;
  /** Includes cancelled streams that have not closed yet. */
  openStreams = 0;
  /** The server's ends of the open streams, by stream id. */
  private readonly serverEnds = new Map<number | undefined, ServerHttp2Stream>();
  /** Ids of cancelled streams that have not reached the server yet. */
  private readonly cancelled = new Set<number | undefined>();

  /** Throws if no socket can be created. */
  constructor({ server, windowBytes, directories, onClosed }: InnerSessionOptions) {
    const socket = socketPair(directories, (inside) => {
      const injector = server.createConnectionInjector(ServerCredentials.createInsecure());
      findNewestHttp2Server(server).on('stream', (stream: ServerHttp2Stream) => {
        this.onArrival(stream);
      });
      inside.once('close', () => {
        injector.destroy();
      });
      injector.injectConnection(inside);
    });
    this.client = connect('http://localhost', {
      createConnection: () => socket,
      settings: { initialWindowSize: windowBytes },
      // In MiB. Beyond this limit the calls of all clients would fail; `RequestBudget` is the one that applies.
      maxSessionMemory: 65_536,
    });
    this.client.on('error', () => {
      // Its streams fail by themselves; the next call opens another session.
      this.client.destroy();
    });
    this.client.on('close', onClosed);
  }

  get takesCalls(): boolean {
    return !this.client.destroyed && !this.client.closed;
  }

  /** Throws for headers that Node.js does not send. */
  request(headers: OutgoingHttpHeaders): ClientHttp2Stream {
    this.streams += 1;
    const stream = this.client.request(headers, { endStream: false });
    this.openStreams += 1;
    return stream.once('close', () => (this.openStreams -= 1));
  }

  cancel(stream: ClientHttp2Stream): void {
    // A stream is destroyed only after its last bytes were read.
    stream.resume();
    if (stream.closed) return;
    const { id } = stream;
    if (id === undefined) {
      stream.once('ready', () => {
        this.cancel(stream);
      });
      return;
    }
    const serverEnd = this.serverEnds.get(id);
    if (serverEnd !== undefined) serverEnd.close(constants.NGHTTP2_CANCEL);
    else {
      this.cancelled.add(id);
      stream.once('close', () => this.cancelled.delete(id));
    }
  }

  private onArrival(stream: ServerHttp2Stream): void {
    const { id } = stream;
    this.serverEnds.set(id, stream);
    stream.once('close', () => this.serverEnds.delete(id));
    if (this.cancelled.has(id)) stream.close(constants.NGHTTP2_CANCEL);
  }
}

/** grpc-js makes an HTTP/2 server for each injector, and keeps it in a private field. package.json pins its version. */
function findNewestHttp2Server(server: Server): EventEmitter {
  const servers: unknown = Reflect.get(server, 'http2Servers');
  const newest: unknown = servers instanceof Map ? [...servers.keys()].at(-1) : undefined;
  if (newest instanceof EventEmitter) return newest;
  throw new Error('this version of @grpc/grpc-js has no field http2Servers');
}
