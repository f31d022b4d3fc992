/** Defines what the two listeners of the gRPC port have in common: their options, sockets and TLS. */
import type { Server, ServerOpts } from 'node:net';
import { tlsRequiredMessage, type TlsPorts } from '../../auth/accept.js';
import type { ConnectionBudget } from '../../auth/connection-budget.js';
import type { RpcEnvironment } from '../../router/calls/unary.js';
import { ErrorCode, goawayFrame, settingsFrame } from '../http2/frames.js';
import type { MethodTable } from './method-table.js';
import type { RequestBudget } from './request-budget.js';
import { toListenOptions, formatAddress } from '../../config/address.js';

/**
 * The options for client sockets. TCP keepalive detects dead clients, so that their connections are
 * released.
 */
export const socketOptions = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 60_000,
} as const;

export interface ListenerOptions {
  /** The limits and services that all RPCs share. */
  readonly terms: RpcEnvironment;
  readonly methods: MethodTable;
  readonly requestBudget: RequestBudget;
  /** Where the relay creates its Unix sockets if the temporary directory is not writable. */
  readonly dataDirectory?: string;
  /**
   * A metrics hook, called when a call starts. The returned function is called with the name of the
   * call's final gRPC status, and with true if the client was redirected to another node.
   */
  readonly onCall: (
    path: string,
    isForwarded: boolean,
  ) => (code: string, isRedirected?: boolean) => void;
  /** The TLS settings. Without them the port accepts only plaintext. */
  readonly tls?: TlsPorts | undefined;
  /** The node's limit on open connections, shared by all its ports. */
  readonly budget?: ConnectionBudget;
}

/** Turns the connections of the gRPC port into calls. */
export interface Listener {
  /** The server that owns the listening socket, which is the TLS front end if there is one. */
  readonly server: Server;
  /** The number of open client connections. */
  readonly connections: number;
  /** Tells every client to start no further calls on its connection. */
  sendGoaway(): void;
  destroyConnections(): void;
  /** Frees what the listener still holds after its last connection has closed. */
  release?(): void;
}

/** The HTTP/2 frames that tell a plaintext client that this port requires TLS. */
const tlsRequiredFrames = Buffer.concat([
  settingsFrame([]),
  goawayFrame(0, ErrorCode.INADEQUATE_SECURITY, tlsRequiredMessage),
]);

/**
 * Returns the server that should listen on the port: a TLS front end for `server`, or `server`
 * itself without TLS.
 */
export function createListeningServer(
  server: Server,
  { tls, budget }: ListenerOptions,
  sockets: ServerOpts,
): Server {
  const terms = {
    sockets,
    callers: 'anyone',
    protocols: ['h2'],
    refusal: tlsRequiredFrames,
  } as const;
  const listeningServer = tls?.createListener(server, terms) ?? server;
  budget?.watch(listeningServer);
  return listeningServer;
}

/**
 * Binds the server. If the port is in use, rejects with a message that names the address and the
 * remedy.
 */
export function listen(
  server: Server,
  { host, port }: { readonly host: string; readonly port: number },
): Promise<void> {
  return new Promise((resolve, reject) => {
    // Keep this listener attached, so that a later accept error, such as running out of file
    // descriptors, does not crash the process.
    server.on('error', (error: NodeJS.ErrnoException) => {
      reject(error.code === 'EADDRINUSE' ? portInUseError(host, port, error) : error);
    });
    server.listen({ ...toListenOptions({ host, port }), backlog: 1024 }, resolve);
  });
}

function portInUseError(host: string, port: number, cause: Error): Error {
  return new Error(
    `client address ${formatAddress({ host, port })} is in use by another process: ` +
      'stop it, or choose another port with --client-address',
    { cause },
  );
}
