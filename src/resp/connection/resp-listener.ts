/** The port for Redis clients. */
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
  /** Connections that have logged in. */
  readonly connectionsMax?: number;
  readonly budget?: ConnectionBudget;
  /** Replies that all clients together have not read, about: each has an equal share. */
  readonly allUnreadBytesMax?: number;
  /** Left out: the port takes no TLS. */
  readonly tls?: TlsPorts | undefined;
}

/** Keepalive probes begin before load balancers drop an idle subscriber, which many do after some minutes. */
const sockets = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 60_000,
  allowHalfOpen: true,
} as const;
const refusal = `-ERR ${tlsRequiredMessage}\r\n`;

/** A client gets its last replies this long, ms. */
const drainMs = 1000;

export class RespListener {
  /** Listens. */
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
      // A connection that breaks ends its own commands; 'close' follows.
      socket.on('error', () => undefined);
      // Its TLS handshake has ended after the port was closed.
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

  /** Rejects when the port is taken, with the address and the remedy in the message. */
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
    // A connection that cannot be accepted concerns its client alone.
    listener.front.on('error', () => undefined);
    return listener;
  }

  get connections(): number {
    return this.open.size;
  }

  /** Ends what clients get without asking again, when they have lost the right to it. */
  checkRights(): void {
    for (const connection of this.open.values()) connection.checkRights();
  }

  get port(): number {
    // A TCP server that listens has an AddressInfo, never a path.
    return (this.front.address() as AddressInfo).port;
  }

  /** Takes no new connections, answers what was asked, and closes the others. */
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
