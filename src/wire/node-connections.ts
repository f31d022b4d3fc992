/**
 * A pool with one connection per node address. A connection is opened on first use, and reopened
 * after it fails.
 */
import { dialPlain, type Dial } from '../runtime/network/dial.js';
import { NodeConnection, type StartTimer } from './node-connection.js';

/**
 * Nodes can redirect to arbitrary addresses, so the pool is bounded. At the limit, the oldest
 * connection is closed.
 */
const connectionsMax = 256;

export class NodeConnections {
  private readonly startTimer: StartTimer;
  private readonly dial: Dial;
  private readonly byAddress = new Map<string, NodeConnection>();

  constructor(startTimer: StartTimer, dial = dialPlain) {
    this.startTimer = startTimer;
    this.dial = dial;
  }

  /** Returns a usable connection to the address. Throws if the address is malformed. */
  getConnection(address: string): NodeConnection {
    const known = this.byAddress.get(address);
    if (known?.acceptsCalls === true) return known;
    this.byAddress.delete(address);
    const [oldest] = this.byAddress;
    if (oldest !== undefined && this.byAddress.size >= connectionsMax) {
      this.byAddress.delete(oldest[0]);
      oldest[1].closeGracefully();
    }
    const connection = new NodeConnection(address, this.startTimer, this.dial);
    this.byAddress.set(address, connection);
    return connection;
  }

  /** Gives up the connection to an address that has led to the wrong node, if there is one. */
  abandon(address: string): void {
    this.byAddress.get(address)?.abandonAddress();
  }

  /** Lets the calls in flight finish, and later calls open new connections. */
  closeGracefully(): void {
    for (const connection of this.byAddress.values()) connection.closeGracefully();
  }

  /** Destroys all connections, which fails the calls in flight. */
  close(): void {
    for (const connection of this.byAddress.values()) connection.destroy();
    this.byAddress.clear();
  }
}
