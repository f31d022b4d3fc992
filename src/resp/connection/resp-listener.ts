/**
 * The TCP listener for Redis clients, which accepts connections and enforces the limits that they
 * share.
 */
import { createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { tlsRequiredMessage, type TlsPorts } from '../../auth/accept.js';
import type { ConnectionBudget } from '../../auth/connection-budget.js';
import { formatAddress, type Address, toListenOptions } from '../../config/address.js';
import type { CommandContext } from '../definition/command.js';
import { BufferBudget } from './buffers/buffer-budget.js';
import { RespConnection } from './connection.js';
import type { ConnectionLimits } from './limits.js';
import { systemClock } from '../../runtime/clock.js';
import { silentLog } from '../../observe/log.js';
import { AcceptBatch } from '../../wire/accept-batch.js';
import { enableSharedReads } from '../../wire/shared-reads.js';

export interface RespListenerOptions {
  readonly address: Address;
  readonly context: Omit<CommandContext, 'client'>;
  readonly limits: ConnectionLimits;
  /** The most authenticated connections that the port accepts. */
  readonly connectionsMax?: number;
  /** The limit on open connections that all ports of this node share. */
  readonly budget?: ConnectionBudget;
  /** The memory budget that the ports of a node share. By default, there is no limit. */
  readonly buffers?: BufferBudget;
  /** The TLS configuration. Without it, the port accepts only plaintext connections. */
  readonly tls?: TlsPorts | undefined;
}

/**
 * TCP keepalive probes start after a minute, because many load balancers drop an idle subscriber
 * after a few minutes.
 */
const socketOptions = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 60_000,
  allowHalfOpen: true,
} as const;
const tlsRequiredReply = `-ERR ${tlsRequiredMessage}\r\n`;

/** When the node closes a connection, the client has this long to read its last replies. */
const drainMs = 1000;

export class RespListener {
  /**
   * The server that is bound to the port: the TLS server if TLS is configured, or else the plain
   * TCP server.
   */
  private readonly listeningServer: Server;
  private readonly open = new Map<Socket, RespConnection>();
  /** When each connection was opened. A connection is removed when the node begins to close it. */
  private readonly openedMs = new WeakMap<Socket, number>();

  private constructor({
    context,
    limits,
    connectionsMax = Infinity,
    buffers = new BufferBudget({ bytesMax: Infinity, clock: systemClock, log: silentLog }),
    tls,
    budget,
  }: RespListenerOptions) {
    const admitted = new Set<Socket>();
    const { clients } = context;
    const batch = new AcceptBatch(systemClock);
    const server = createServer(socketOptions, (socket) => {
      enableSharedReads(socket);
      batch.add(socket);
      // A socket error affects only this connection, and the 'close' event that follows cleans up.
      socket.on('error', () => undefined);
      // A TLS handshake can complete after the port was closed.
      if (!this.listeningServer.listening) {
        socket.destroy();
        return;
      }
      const tryAdmit = (): boolean => {
        const hasCapacity =
          admitted.size < connectionsMax && budget?.admit(socket, 'client') !== false;
        if (hasCapacity) admitted.add(socket);
        else clients.countRejection();
        return hasCapacity;
      };
      const create = (id: number): RespConnection =>
        new RespConnection(socket, id, { context, limits, buffers, tryAdmit });
      this.open.set(socket, clients.add(socket, create));
      this.openedMs.set(socket, systemClock.monotonicMs());
      socket.on('close', () => {
        this.open.delete(socket);
        admitted.delete(socket);
      });
    });
    this.listeningServer =
      tls?.createListener(server, {
        sockets: socketOptions,
        callers: 'anyone',
        refusal: tlsRequiredReply,
      }) ?? server;
    budget?.watch(this.listeningServer);
  }

  /**
   * Starts listening. If the port is in use, rejects with an error that names the address and the
   * remedy.
   */
  static async open(options: RespListenerOptions): Promise<RespListener> {
    const listener = new RespListener(options);
    const { host, port } = options.address;
    await new Promise<void>((resolve, reject) => {
      listener.listeningServer.once('error', (cause: NodeJS.ErrnoException) => {
        const isInUse = cause.code === 'EADDRINUSE';
        const text =
          `Redis address ${formatAddress(options.address)} is in use by another process: ` +
          'stop it, or choose another port with --redis-address, --redis-plain-address or --redis-sentinel-address';
        reject(isInUse ? new Error(text, { cause }) : cause);
      });
      listener.listeningServer.listen(toListenOptions({ host, port }), resolve);
    });
    // A failure to accept one connection affects only that client, and must not crash the node.
    listener.listeningServer.on('error', () => undefined);
    return listener;
  }

  get connections(): number {
    return this.open.size;
  }

  /**
   * Disconnects the subscribers and blocked clients that have lost the permission for the data they
   * are waiting for.
   */
  recheckPermissions(): void {
    for (const connection of this.open.values()) connection.recheckPermissions();
  }

  get port(): number {
    // A TCP server that listens has an AddressInfo, never a path.
    return (this.listeningServer.address() as AddressInfo).port;
  }

  /**
   * Stops accepting connections, answers the commands in flight, and then closes all connections.
   */
  async close(): Promise<void> {
    const closed = new Promise<void>((resolve) => {
      this.listeningServer.close(() => {
        resolve();
      });
    });
    await Promise.all([this.closeConnections(0), closed]);
  }

  /**
   * Closes the connections that are at least this old, each after the replies to its commands in
   * flight. The port stays open. Never rejects.
   */
  async closeConnections(ageMsMin: number): Promise<void> {
    const openedMsMax = systemClock.monotonicMs() - ageMsMin;
    await Promise.all(
      [...this.open].map(async ([socket, connection]) => {
        if ((this.openedMs.get(socket) ?? Infinity) > openedMsMax) return;
        this.openedMs.delete(socket);
        await connection.stop();
        if (socket.destroyed) return;
        socket.once(
          'close',
          systemClock.after(drainMs, () => socket.destroy()),
        );
      }),
    );
  }
}
