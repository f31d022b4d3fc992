/** The options of `QuorateClient` and of its operations. */
import { completeClientAddress } from '../config/address.js';
import type { AuthOptions } from './connections.js';
import type { SessionToken } from './session-token.js';

/**
 * The maximum timeout of an operation. It is below the 50 s for which the server deduplicates a
 * write, so the server recognizes every retry.
 */
export const timeoutMsMax = 45_000;

export interface ClientOptions extends AuthOptions {
  /** The authentication token from `quorate auth token add`. */
  readonly authToken?: string;
  /**
   * The `host:port` client addresses of one or more nodes; the default port is 7400. The client
   * discovers the other nodes through them.
   */
  readonly endpoints: readonly string[];
  /** Maps a node's `host:port` to the one to dial instead, for nodes behind NAT, a tunnel or a proxy. */
  readonly addressMap?: Readonly<Record<string, string>>;
  /** The timeout of an operation including its retries. Defaults to 10 s, and is capped at 45 s. */
  readonly timeoutMs?: number;
  /**
   * Whether operations that start in the same event-loop tick are batched over one stream per node.
   * Defaults to true. If false, each operation is a separate RPC.
   */
  readonly batching?: boolean;
  /**
   * The longest time for which a write waits for a larger batch, which it does only while more than
   * 16 writes are in flight. Defaults to 20, and is at most 1,000; 0 disables the wait.
   */
  readonly lingerMs?: number;
  /**
   * The client's zone, as in the nodes' `--zone`. Ranges, watches, and reads at the levels STALE and
   * AT_LEAST prefer the nodes of this zone, including its read replicas.
   */
  readonly zone?: string;
}

/** Returns the endpoints as host:port. Throws RangeError if there are none or one is malformed. */
export function completeEndpoints(endpoints: readonly string[]): readonly string[] {
  if (!(endpoints instanceof Array) || endpoints.length === 0)
    throw new RangeError(
      "endpoints must name at least one node, as in { endpoints: ['127.0.0.1:7400'] }",
    );
  return endpoints.map((text) => {
    const endpoint = typeof text === 'string' ? completeClientAddress(text) : undefined;
    if (endpoint !== undefined) return endpoint;
    throw new RangeError(
      `endpoints must be host:port or a host (e.g. 127.0.0.1:7400), got '${text}'`,
    );
  });
}

export interface OperationOptions {
  readonly timeoutMs?: number;
  /**
   * Cancels the operation. A write that was already sent may still be applied, so check the error's
   * `outcome`.
   */
  readonly signal?: AbortSignal;
  /**
   * Provides read-your-writes consistency: the token is sent with the request and updated from the
   * reply. A read with a token defaults to the level AT_LEAST, which any replica can answer.
   */
  readonly sessionToken?: SessionToken;
  /** An alias of `sessionToken`. */
  readonly token?: SessionToken;
}

export interface CommandOptions extends OperationOptions {
  /** The version of RESP, the Redis protocol, in which replies are encoded. Defaults to 2. */
  readonly protocol?: 2 | 3;
}
