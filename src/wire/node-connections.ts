/**
 * A pool with one connection per node address. A connection is opened on first use, and reopened
 * after it fails.
 */
import { dialPlain, type Dial } from '../../proto/dial.js';
import { NodeConnection, type After } from './node-connection.js';

/**
 * Nodes can redirect to arbitrary addresses, so the pool is bounded. At the limit, the oldest
 * connection is closed.
 */
const connectionsMax = 256;

export class NodeConnections {
  private readonly after: After;
  private readonly dial: Dial;
  private readonly byAddress = new Map<string, NodeConnection>();

  constructor(after: After, dial = dialPlain) {
    this.after = after;
    this.dial = dial;
  }

  /** Returns a usable connection to the address. Throws if the address is malformed. */
  to(address: string): NodeConnection {
    const known = this.byAddress.get(address);
    if (known?.takesCalls === true) return known;
    this.byAddress.delete(address);
    const [oldest] = this.byAddress;
    if (oldest !== undefined && this.byAddress.size >= connectionsMax) {
      this.byAddress.delete(oldest[0]);
      oldest[1].retire();
    }
    const connection = new NodeConnection(address, this.after, this.dial);
    this.byAddress.set(address, connection);
    return connection;
  }

  /** Destroys all connections, which fails the calls in flight. */
  close(): void {
    for (const connection of this.byAddress.values()) connection.destroy();
    this.byAddress.clear();
  }
}
