/** The connections of one client, until it is closed. */
import { KvError, type Outcome, messageOf } from '../errors.js';
import type { Dial } from '../../proto/dial.js';
import { dialWith, type TlsAccess } from './tls.js';
import type { NodeConnection } from '../wire/node-connection.js';
import { NodeConnections } from '../wire/node-connections.js';

export interface Access extends TlsAccess {
  /** Says which user calls (`quorate auth token add`). */
  readonly token?: string;
}

export class Connections {
  /** Makes the connection to a node. */
  readonly dial: Dial;
  private readonly connections: NodeConnections;
  private readonly closing = new AbortController();
  private readonly cluster: () => string;
  private readonly ownHeaders: Readonly<Record<string, string>>;

  /** `cluster`: the one that calls are for; empty: none is known yet. */
  constructor(cluster = (): string => '', access: Access = {}) {
    const { token } = access;
    const dial = dialWith(access);
    this.dial = (address) => {
      // Leaders' addresses come from nodes.
      checkToken(access, [`${address.host}:${address.port}`]);
      return dial(address);
    };
    this.connections = new NodeConnections((ms, fire) => {
      const timer = setTimeout(fire, ms);
      return () => {
        clearTimeout(timer);
      };
    }, this.dial);
    this.cluster = cluster;
    this.ownHeaders = token === undefined ? {} : { authorization: `Bearer ${token}` };
  }

  /** Headers of every call. A node of another cluster refuses it. */
  get headers(): Readonly<Record<string, string>> {
    const cluster = this.cluster();
    return cluster === '' ? this.ownHeaders : { ...this.ownHeaders, 'x-quorate-cluster': cluster };
  }

  /** Aborted when the client is closed: whatever waits ends then. */
  get closed(): AbortSignal {
    return this.closing.signal;
  }

  /**
   * Connects when it is first used. Throws KvError: KV_CANCELLED after `close`, KV_UNAVAILABLE for an
   * address that is none; it may have come from a node.
   */
  to(endpoint: string): NodeConnection {
    if (this.closed.aborted) throw closedError('notApplied');
    try {
      return this.connections.to(endpoint);
    } catch (cause) {
      const why = messageOf(cause);
      throw new KvError(`cannot connect to '${endpoint}': ${why}`, {
        code: 'KV_UNAVAILABLE',
        outcome: 'notApplied',
        unreachable: true,
        cause,
      });
    }
  }

  close(): void {
    // First: a call whose connection is gone would end with an error that says less.
    this.closing.abort();
    this.connections.close();
  }
}

/** `outcome`: whether the operation may have left before. */
export function closedError(outcome: Outcome): KvError {
  return new KvError('the client was closed', { code: 'KV_CANCELLED', outcome });
}

const thisMachine = /^(?:localhost|127\.[\d.]+|\[?::1\]?):\d+$/;

/** Throws RangeError for a token that no header can hold, or that others could read on its way. */
export function checkToken({ token, tls }: Access, endpoints: readonly string[]): void {
  if (token === undefined) return;
  if (typeof token !== 'string')
    throw new RangeError(
      'the authentication token must be a string: pass a SessionToken to each operation, as { sessionToken }',
    );
  if (!/^[\x21-\x7e]+$/.test(token))
    throw new RangeError('token must have neither spaces nor special characters');
  const remote = endpoints.find((endpoint) => !thisMachine.test(endpoint));
  if (tls === undefined && remote !== undefined)
    throw new RangeError(
      `a token is sent to ${remote} only with TLS: name the folder with ca.crt (--tls DIR, or the option tls)`,
    );
}
