/**
 * Manages one client's connections to the nodes, and the headers that identify its user and
 * cluster.
 */
import { KvError, messageOf, unavailableError, type Outcome } from '../runtime/errors.js';
import type { Dial } from '../runtime/network/dial.js';
import { processClock, type Clock } from '../runtime/clock.js';
import { createDial, type ClientTlsOptions } from './tls.js';
import { clusterHeader, type NodeName } from '../wire/identity-check.js';
import type { NodeConnection } from '../wire/node-connection.js';
import { NodeConnections } from '../wire/node-connections.js';
import { formatAddress, parseAddress, type Address } from '../config/address.js';

export interface AuthOptions extends ClientTlsOptions {
  /**
   * The authentication token from `quorate auth token add`. `ClientOptions.authToken` is the
   * preferred name.
   */
  readonly token?: string;
}

/** A node accepts 1,024 concurrent calls on one connection. */
const streamsPerConnectionMax = 1000;

/**
 * The connections to an endpoint that seems to lead to the wrong node are replaced at most this often.
 * Behind a tunnel or a load balancer, new ones may be no better.
 */
export const reconnectIntervalMs = 5000;

export class Connections {
  /** Returns the node that the topology lists at an endpoint. `AdminClient` sets this function. */
  findAdvertisedNode: (endpoint: string) => NodeName | undefined = () => undefined;
  /** Opens a socket to a node, with TLS if it is configured. */
  readonly dial: Dial;
  readonly clock: Clock;
  private readonly connections: NodeConnections;
  /** Server streams have their own connections, so that any number of them leaves room for other calls. */
  private readonly streamPools: NodeConnections[] = [];
  /** The time of the last `reconnect` that took effect, by endpoint. */
  private readonly reconnectedAtMs = new Map<string, number>();
  private readonly addressMap: ReadonlyMap<string, Address>;
  private readonly closeController = new AbortController();
  private readonly getClusterIdentity: () => string;
  private readonly authHeaders: Readonly<Record<string, string>>;

  /**
   * `getClusterIdentity` returns the cluster that requests are meant for, or an empty string while
   * that is unknown.
   */
  constructor(
    getClusterIdentity = (): string => '',
    access: AuthOptions & { readonly addressMap?: Readonly<Record<string, string>> } = {},
    clock = processClock,
  ) {
    this.clock = clock;
    const { token } = access;
    const dial = createDial(access);
    const addressMap = parseAddressMap(access.addressMap ?? {});
    this.addressMap = addressMap;
    this.dial = (given) => {
      const address = addressMap.get(formatAddress(given)) ?? given;
      // Check every address, not only the configured ones, because nodes can redirect the client to
      // other hosts.
      checkAuthToken(access, [`${address.host}:${address.port}`]);
      return dial(address);
    };
    this.connections = this.createPool();
    this.getClusterIdentity = getClusterIdentity;
    this.authHeaders = token === undefined ? {} : { authorization: `Bearer ${token}` };
  }

  /**
   * The headers for every RPC. They name the cluster, so that a node of another cluster rejects the
   * request.
   */
  get headers(): Readonly<Record<string, string>> {
    const identity = this.getClusterIdentity();
    return identity === '' ? this.authHeaders : { ...this.authHeaders, [clusterHeader]: identity };
  }

  /** A signal that is aborted when the client closes, which cancels everything that is waiting. */
  get closed(): AbortSignal {
    return this.closeController.signal;
  }

  /**
   * Returns the connection to an endpoint, and opens it on first use. Throws KV_CANCELLED after
   * `close`. A malformed address throws KV_UNAVAILABLE and not KV_INVALID, because it may have come
   * from a node.
   */
  getConnection(endpoint: string): NodeConnection {
    return this.getPooledConnection(this.connections, endpoint);
  }

  /** Works like `getConnection`, but returns a connection that has room for another server stream. */
  getStreamConnection(endpoint: string): NodeConnection {
    for (let index = 0; ; index++) {
      const pool = (this.streamPools[index] ??= this.createPool());
      const connection = this.getPooledConnection(pool, endpoint);
      if (connection.callCount < streamsPerConnectionMax) return connection;
    }
  }

  /**
   * Returns the node that must serve the calls to an endpoint, or undefined if any node may. The
   * option `addressMap` may send the calls for all nodes to one load balancer.
   */
  findExpectedNode(endpoint: string): NodeName | undefined {
    const isMapped = this.addressMap.size > 0 && this.addressMap.has(endpoint.toLowerCase());
    return isMapped ? undefined : this.findAdvertisedNode(endpoint);
  }

  /** Lets the next call to an endpoint that seems to lead to the wrong node look its name up again. */
  reconnect(endpoint: string): void {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - (this.reconnectedAtMs.get(endpoint) ?? -Infinity) < reconnectIntervalMs) return;
    this.reconnectedAtMs.set(endpoint, nowMs);
    for (const pool of [this.connections, ...this.streamPools]) pool.abandon(endpoint);
  }

  private createPool(): NodeConnections {
    return new NodeConnections((ms, fire) => this.clock.after(ms, fire), this.dial);
  }

  private getPooledConnection(pool: NodeConnections, endpoint: string): NodeConnection {
    if (this.closed.aborted) throw closedError('notApplied');
    try {
      return pool.getConnection(endpoint);
    } catch (cause) {
      const reason = messageOf(cause);
      throw unavailableError(`cannot connect to '${endpoint}': ${reason}`, {
        unreachable: true,
        cause,
      });
    }
  }

  close(): void {
    // Abort first, so that RPCs in flight fail with KV_CANCELLED and not with a less specific
    // connection error.
    this.closeController.abort();
    for (const pool of [this.connections, ...this.streamPools]) pool.close();
  }
}

/**
 * Creates the error for a closed client. The outcome is `unknown` if the operation may already have
 * been sent.
 */
export function closedError(outcome: Outcome): KvError {
  return new KvError('the client was closed', { code: 'KV_CANCELLED', outcome });
}

/** Throws RangeError unless all keys and values are of the form host:port. */
function parseAddressMap(map: Readonly<Record<string, string>>): ReadonlyMap<string, Address> {
  const parse = (text: string): Address => {
    const address = parseAddress(text);
    if (address === undefined)
      throw new RangeError(`addressMap must map host:port to host:port, got '${text}'`);
    return address;
  };
  // The keys are in lower case, because the addresses to look up come from URLs, which lower-case their host.
  return new Map(
    Object.entries(map).map(([from, to]) => [formatAddress(parse(from)).toLowerCase(), parse(to)]),
  );
}

const loopbackEndpointPattern = /^(?:localhost|127\.[\d.]+|\[?::1\]?):\d+$/;

/**
 * Throws RangeError if the token is not a valid header value, or would be sent to another machine
 * without TLS.
 */
export function checkAuthToken({ token, tls }: AuthOptions, endpoints: readonly string[]): void {
  if (token === undefined) return;
  if (typeof token !== 'string')
    throw new RangeError(
      'the authentication token must be a string: pass a SessionToken to each operation, as { sessionToken }',
    );
  if (!/^[\x21-\x7e]+$/.test(token))
    throw new RangeError('token must have neither spaces nor special characters');
  const remote = endpoints.find((endpoint) => !loopbackEndpointPattern.test(endpoint));
  if (tls === undefined && remote !== undefined)
    throw new RangeError(
      `a token is sent to ${remote} only with TLS: name the directory with ca.crt (--tls DIR, or the option tls)`,
    );
}
