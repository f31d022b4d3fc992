/**
 * The TCP listener for Redis clients, which accepts connections and enforces the limits that they
 * share.
 */
import { createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { tlsRequiredMessage, type TlsPorts } from '../../auth/accept.js';
import type { ConnectionBudget } from '../../auth/connection-budget.js';
import { formatAddress, type Address } from '../../config/address.js';
import type { CommandContext } from '../command.js';
import { RespConnection, type ConnectionLimits } from './connection.js';
import { withSharedReads } from '../../wire/shared-reads.js';

export interface RespListenerOptions {
  readonly address: Address;
  readonly context: Omit<CommandContext, 'caller'>;
  readonly limits: ConnectionLimits;
  /** The most authenticated connections that the port accepts. */
  readonly connectionsMax?: number;
  readonly budget?: ConnectionBudget;
  /**
   * The approximate limit on the unread replies of all clients together. Each client gets an equal
   * share.
   */
  readonly allUnreadBytesMax?: number;
  /** The TLS configuration. Without it, the port accepts only plaintext connections. */
  readonly tls?: TlsPorts | undefined;
}

/**
 * TCP keepalive probes start after a minute, because many load balancers drop an idle subscriber
 * after a few minutes.
 */
const sockets = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 60_000,
  allowHalfOpen: true,
} as const;
const refusal = `-ERR ${tlsRequiredMessage}\r\n`;

/** During shutdown, clients have this long to read their last replies. */
const drainMs = 1000;

export class RespListener {
  /**
   * The server that is bound to the port: the TLS server if TLS is configured, or else the plain
   * TCP server.
   */
  private readonly front: Server;
  private readonly open = new Map<Socket, RespConnection>();

  private constructor({
    context,
    limits,
    connectionsMax = Infinity,
    allUnreadBytesMax = Infinity,
    tls,
    budget,
  }: RespListenerOptions) {
    let id = 0;
    const admitted = new Set<Socket>();
    const shared: ConnectionLimits = {
      ...limits,
      get unreadBytesMax() {
        return Math.min(limits.unreadBytesMax, allUnreadBytesMax / admitted.size);
      },
    };
    const info = (): ReturnType<CommandContext['info']> => {
      const facts = context.info();
      return {
        ...facts,
        Stats: { total_connections_received: id, ...facts['Stats'] },
        Clients: {
          connected_clients: this.open.size,
          blocked_clients: [...this.open.values()].filter(({ isWaiting }) => isWaiting).length,
        },
      };
    };
    const unblock: CommandContext['unblock'] = (client, reply) =>
      [...this.open.values()].find((each) => each.id === client)?.unblock(reply) ?? false;
    const options = { context: { ...context, info, unblock }, limits: shared };
    const server = createServer(sockets, (accepted) => {
      const socket = withSharedReads(accepted);
      // A socket error affects only this connection, and the 'close' event that follows cleans up.
      socket.on('error', () => undefined);
      // A TLS handshake can complete after the port was closed.
      if (!this.front.listening) {
        socket.destroy();
        return;
      }
      const takePlace = (): boolean => {
        const hasRoom = admitted.size < connectionsMax && budget?.admit(socket, 'client') !== false;
        if (hasRoom) admitted.add(socket);
        return hasRoom;
      };
      this.open.set(socket, new RespConnection(socket, ++id, { ...options, takePlace }));
      socket.on('close', () => {
        this.open.delete(socket);
        admitted.delete(socket);
      });
    });
    this.front = tls?.createListener(server, { sockets, callers: 'anyone', refusal }) ?? server;
    budget?.watch(this.front);
  }

  /**
   * Starts listening. If the port is in use, rejects with an error that names the address and the
   * remedy.
   */
  static async open(options: RespListenerOptions): Promise<RespListener> {
    const listener = new RespListener(options);
    const { host, port } = options.address;
    await new Promise<void>((resolve, reject) => {
      listener.front.once('error', (cause: NodeJS.ErrnoException) => {
        const isTaken = cause.code === 'EADDRINUSE';
        const text =
          `Redis address ${formatAddress(options.address)} is in use by another process: ` +
          'stop it, or choose another port with --redis-address or --redis-plain-address';
        reject(isTaken ? new Error(text, { cause }) : cause);
      });
      listener.front.listen({ host, port }, resolve);
    });
    // A failure to accept one connection affects only that client, and must not crash the node.
    listener.front.on('error', () => undefined);
    return listener;
  }

  get connections(): number {
    return this.open.size;
  }

  /**
   * Disconnects the subscribers and blocked clients that have lost the permission for the data they
   * are waiting for.
   */
  checkRights(): void {
    for (const connection of this.open.values()) connection.checkRights();
  }

  get port(): number {
    // A TCP server that listens has an AddressInfo, never a path.
    return (this.front.address() as AddressInfo).port;
  }

  /**
   * Stops accepting connections, answers the commands in flight, and then closes all connections.
   */
  async close(): Promise<void> {
    const closed = new Promise<void>((resolve) => {
      this.front.close(() => {
        resolve();
      });
    });
    await Promise.all([...this.open.values()].map((connection) => connection.stop()));
    const cut = setTimeout(() => {
      for (const socket of this.open.keys()) socket.destroy();
    }, drainMs);
    await closed;
    clearTimeout(cut);
  }
}
