/**
 * Admission control for the connections that a node accepts, across all its ports. Each connection uses
 * a file descriptor, and a node stops when its storage cannot open a file, so connections get only half of
 * the process's limit.
 *
 * A new connection is anonymous. At capacity, the node evicts the oldest anonymous connection of the address
 * that has the most, so a flooding host evicts only its own. Authenticated connections are never evicted.
 * Clients may use only three quarters of the budget, which leaves capacity for other nodes, health checks and
 * logins.
 */
import type { Server, Socket } from 'node:net';
import { readSocketHost } from '../config/address.js';

/**
 * The fraction of the process's file descriptors that accepted connections may use. Storage and
 * outgoing connections need the rest.
 */
const descriptorShareForConnections = 0.5;
/** The share of the budget for clients that have logged in. */
const clientShare = 0.75;
/** The limit for anonymous connections when logins are required. Each can buffer about 200 KiB. */
export const anonymousConnectionsMax = 2048;

type PeerKind = 'client' | 'node';

interface AcceptedConnection {
  readonly socket: Socket;
  readonly address: string;
  /** The kind of authenticated peer, or undefined while the connection is anonymous. */
  peerKind: PeerKind | undefined;
}

export class ConnectionBudget {
  readonly connectionsMax: number;
  readonly clientsMax: number;
  /**
   * Tells whether a connection must log in, in which case the number of anonymous ones is limited. Otherwise
   * that limit must not apply, because a client's pool may open all its connections before it uses one.
   */
  needsLogin: (socket: Socket) => boolean = () => false;
  /** The accepted connections, keyed by both endpoints, because servers see wrappers such as TLS sockets. */
  private readonly accepted = new Map<string, AcceptedConnection>();
  /** The keys of anonymous connections by remote address, oldest first. */
  private readonly anonymousKeysByAddress = new Map<string, Set<string>>();
  private readonly connectionCounts = { anonymous: 0, client: 0, node: 0 };
  private readonly onEvicted: (address: string) => void;

  /** `filesMax` is the file descriptor limit of the process. */
  constructor(filesMax: number, onEvicted: (address: string) => void) {
    this.connectionsMax = Math.floor(filesMax * descriptorShareForConnections);
    this.clientsMax = Math.floor(this.connectionsMax * clientShare);
    this.onEvicted = onEvicted;
  }

  /** Counts the connections of a listening server, before its own listeners see them. */
  watch(server: Server): void {
    server.prependListener('connection', (socket: Socket) => {
      this.trackConnection(socket);
    });
  }

  /** Protects a connection that has logged in from eviction. Returns false if clients have used up their share. */
  admit(socket: Socket, peerKind: PeerKind): boolean {
    const key = formatConnectionKey(socket);
    const connection = this.accepted.get(key);
    if (connection === undefined || connection.peerKind !== undefined) return true;
    this.removeAnonymous(key, connection);
    if (peerKind === 'client' && this.connectionCounts.client >= this.clientsMax) {
      // Move the connection to the end of the eviction order, because it is active.
      this.addAnonymous(key, connection);
      return false;
    }
    connection.peerKind = peerKind;
    this.connectionCounts[peerKind]++;
    return true;
  }

  /** Returns the connection counts and their limits, for metrics. */
  queues(): readonly { queue: string; length: number; limit: number }[] {
    return [
      { queue: 'connections', length: this.accepted.size, limit: this.connectionsMax },
      { queue: 'client_connections', length: this.connectionCounts.client, limit: this.clientsMax },
    ];
  }

  private trackConnection(socket: Socket): void {
    const address = readSocketHost(socket);
    if (address === undefined) {
      // The other end has reset the connection already.
      socket.destroy();
      return;
    }
    const key = formatConnectionKey(socket);
    // An earlier connection with the same endpoints is dead, although its socket may not have noticed.
    this.closeConnection(key);
    const connection: AcceptedConnection = { socket, address, peerKind: undefined };
    this.accepted.set(key, connection);
    this.addAnonymous(key, connection);
    socket.once('close', () => {
      if (this.accepted.get(key) === connection) this.closeConnection(key);
    });
    const hasTooManyAnonymous =
      this.connectionCounts.anonymous > anonymousConnectionsMax && this.needsLogin(socket);
    if (this.accepted.size > this.connectionsMax || hasTooManyAnonymous)
      this.evictAnonymousConnection();
  }

  private evictAnonymousConnection(): void {
    let [address, most] = ['', new Set<string>()];
    for (const [each, keys] of this.anonymousKeysByAddress)
      if (keys.size > most.size) [address, most] = [each, keys];
    const [oldest = ''] = most;
    this.closeConnection(oldest);
    this.onEvicted(address);
  }

  private closeConnection(key: string): void {
    const connection = this.accepted.get(key);
    if (connection === undefined) return;
    this.accepted.delete(key);
    if (connection.peerKind === undefined) this.removeAnonymous(key, connection);
    else this.connectionCounts[connection.peerKind]--;
    connection.socket.destroy();
  }

  private addAnonymous(key: string, { address }: AcceptedConnection): void {
    this.anonymousKeysByAddress.set(
      address,
      (this.anonymousKeysByAddress.get(address) ?? new Set<string>()).add(key),
    );
    this.connectionCounts.anonymous++;
  }

  private removeAnonymous(key: string, { address }: AcceptedConnection): void {
    const keys = this.anonymousKeysByAddress.get(address);
    keys?.delete(key);
    if (keys?.size === 0) this.anonymousKeysByAddress.delete(address);
    this.connectionCounts.anonymous--;
  }
}

function formatConnectionKey({
  localAddress,
  localPort,
  remoteAddress,
  remotePort,
}: Socket): string {
  return `${localAddress} ${localPort} ${remoteAddress} ${remotePort}`;
}
