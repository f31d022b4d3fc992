/**
 * Connects the lean listener to grpc-js inside this process, over loopback HTTP/2 sessions. The RPCs
 * that grpc-js serves can thus share the client port with those that the listener serves itself.
 */
import type { ClientHttp2Stream, OutgoingHttpHeaders } from 'node:http2';
import { tmpdir } from 'node:os';
import type { Server } from '@grpc/grpc-js';
import { KiB, MiB } from '../../../../runtime/bytes.js';
import { messageOf, overloadedError, unavailableError } from '../../../../runtime/errors.js';
import { isPublicRpc } from '../../../../router/admission/rpc-permissions.js';
import { rpc } from '../../../../wire/rpc.js';
import type { GrpcJsServer } from '../../grpc-js/grpc-js-server.js';
import { LoopbackSession } from './loopback-session.js';

/**
 * The number of streams after which a loopback session is replaced. HTTP/2 has ids for 2^30 client
 * streams, and a session that exhausts them stays open but unusable.
 */
const sessionStreamsMax = 2 ** 29;

/**
 * Unauthenticated calls are rejected while this many health and reflection streams are open, not
 * counting the first health watch of each connection.
 *
 * Eviction alone is not enough: an evicted call takes several event-loop ticks to close, and each
 * connection can open a thousand new calls per tick.
 */
export const publicStreamsMax = 2048;

export interface RelayOptions {
  /** Where the Unix sockets are created if the temporary directory is not writable. */
  readonly dataDirectory?: string;
  /** The number of streams after which a loopback session is replaced. */
  readonly streamsMax?: number;
}

export class Relay {
  private readonly grpcJs: GrpcJsServer;
  private readonly options: RelayOptions;
  /** The session that currently accepts new streams, for each grpc-js server. */
  private readonly currentSessions = new Map<Server, LoopbackSession>();
  /** All open sessions, including replaced ones that are still finishing their streams. */
  private readonly sessions = new Set<LoopbackSession>();

  /**
   * Opens the sessions at once, so that a node that cannot create them fails at its start. Throws a
   * KvError that names the remedy.
   */
  constructor(grpcJs: GrpcJsServer, options: RelayOptions = {}) {
    this.grpcJs = grpcJs;
    this.options = options;
    for (const path of [rpc.status.path, '/grpc.health.v1.Health/Check']) this.getSession(path);
  }

  /**
   * Opens the upstream half of a relayed call. Returns undefined for headers that Node.js refuses
   * to send, such as `http2-settings`; these must not crash the process. Throws KvError for too many
   * unauthenticated streams, and if no session can be opened.
   */
  request(headers: OutgoingHttpHeaders, isAnonymous: boolean): ClientHttp2Stream | undefined {
    const session = this.getSession(String(headers[':path']));
    const streamsMax = publicStreamsMax + this.grpcJs.healthWatches.connectionCount;
    if (isAnonymous && session.openStreams >= streamsMax)
      throw overloadedError('too many unauthenticated calls at once: try again');
    try {
      return session.request(headers);
    } catch {
      return undefined;
    }
  }

  /** Cancels a stream returned by `request`, unless it has already closed. */
  cancel(upstream: ClientHttp2Stream): void {
    for (const session of this.sessions)
      if (session.client === upstream.session) session.cancel(upstream);
  }

  /** Aborts all relayed calls. */
  close(): void {
    for (const { client } of this.sessions) client.destroy();
  }

  private getSession(path: string): LoopbackSession {
    const server = this.grpcJs.findServer(path);
    const { dataDirectory, streamsMax = sessionStreamsMax } = this.options;
    const current = this.currentSessions.get(server);
    if (current !== undefined && current.streams >= streamsMax) current.client.close();
    if (current?.acceptsCalls === true) return current;
    try {
      const session: LoopbackSession = new LoopbackSession({
        server,
        windowBytes: isPublicRpc(path) ? 16 * KiB : MiB,
        directories: dataDirectory === undefined ? [tmpdir()] : [tmpdir(), dataDirectory],
        onClosed: () => this.sessions.delete(session),
      });
      this.sessions.add(session);
      this.currentSessions.set(server, session);
      return session;
    } catch (cause) {
      throw unavailableError(messageOf(cause));
    }
  }
}
