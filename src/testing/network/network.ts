/** The network between the nodes of a local cluster: it assigns their addresses and injects link faults. */

/** The addresses (host:port) on which a node's process listens. */
export interface ListenAddresses {
  readonly clientAddress: string;
  readonly peerAddress: string;
  readonly httpAddress: string;
  /** The address for Redis Cluster clients, or undefined if that port is disabled. */
  readonly redisAddress: string | undefined;
  /** The address for Redis clients without cluster mode, or undefined if that port is disabled. */
  readonly redisPlainAddress: string | undefined;
}

/** Adds the addresses that other nodes dial. They differ from the listen addresses behind a proxy. */
export interface NodeAddresses extends ListenAddresses {
  readonly advertisedClientAddress: string;
  readonly advertisedPeerAddress: string;
}

/** One direction of the connection between two nodes. */
export interface Link {
  readonly from: number;
  readonly to: number;
}

/** The latency and bandwidth of one direction of a link. */
export interface LinkShape extends Link {
  readonly delayMs: number;
  /** The maximum random delay that is added to `delayMs`. */
  readonly jitterMs: number;
  /** The bandwidth that the link's connections share, or Infinity. */
  readonly kilobitsPerSecond: number;
}

/** Thrown when a fault cannot be injected, so that a test never passes without its fault. */
export class FaultUnavailableError extends Error {
  override readonly name = 'FaultUnavailableError';
}

export interface Network {
  readonly kind: 'namespaces' | 'loopback';
  /** Explains why this machine cannot cut links. Undefined if `cut` works. */
  readonly cannotCut: string | undefined;
  /** Explains why this machine cannot drop packets. Undefined if `dropPackets` works. */
  readonly cannotLose: string | undefined;
  /** Explains why this machine cannot limit bandwidth. Undefined if `throttle` works. */
  readonly cannotSlow: string | undefined;
  /**
   * Connects a node to the network, which may replace the proposed loopback addresses by its own.
   * A node that `joins` can only advertise the ports on which it listens.
   */
  attachNode(node: number, proposed: ListenAddresses, joins?: boolean): Promise<NodeAddresses>;
  /** Returns the command prefix that runs a process on a node's side of the network. It may be empty. */
  commandPrefix(node: number): readonly string[];
  /** Called by the launcher each time it has spawned a node's process. */
  registerProcess(node: number, pid: number): void;
  /** Cuts these links and restores all others. */
  cut(links: readonly Link[]): Promise<void>;
  /** Drops a percentage of the packets on these links, and none on the others. */
  dropPackets(links: readonly Link[], percent: number): Promise<void>;
  /** Limits the rate at which these nodes send, and removes the limit from all others. */
  throttle(nodes: readonly number[], kilobitsPerSecond: number): Promise<void>;
  /** Counts the packets or stream chunks that faults have dropped or delayed so far. */
  countAffected(): Promise<number>;
  close(): Promise<void>;
}

/** A network that can also simulate distance. */
export interface ShapedNetwork extends Network {
  /** Sets the latency and bandwidth of these links, and removes such limits from all other links. */
  shape(links: readonly LinkShape[]): Promise<void>;
}

export function allLinks(nodes: readonly number[]): readonly Link[] {
  return nodes.flatMap((from) =>
    nodes.filter((to) => to !== from).map((to): Link => ({ from, to })),
  );
}
