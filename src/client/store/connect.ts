/** `connect()`, the high-level client API. docs/develop/client.md is its guide. */
import { invalid, messageOf } from '../../runtime/errors.js';
import type { ClientOptions } from '../client-options.js';
import { isLingerMs, lingerRange } from '../batching/write-linger.js';
import { QuorateClient } from '../quorate-client.js';
import { isZone, zoneFormat } from '../routing/nearby-nodes.js';
import type { SessionToken } from '../session-token.js';
import type { TlsFiles } from '../tls.js';
import { textCodec } from './codecs.js';
import { KvStore } from './kv-store.js';
import {
  booleanRule,
  checkOptions,
  requestRules,
  stringRule,
  type OptionRules,
} from './options.js';
import { executeAsBytes, executeAsText, type RedisArgument, type RedisReply } from './redis.js';

export interface ConnectOptions {
  /** The `host[:port]` of one or more nodes, as an array or comma-separated. Default: QUORATE_ENDPOINTS, or 127.0.0.1:7400. */
  readonly endpoints?: readonly string[] | string | undefined;
  /** Maps a node's `host:port` to the one to dial instead, for nodes behind NAT, a tunnel or a proxy. */
  readonly addressMap?: Readonly<Record<string, string>> | undefined;
  /** A directory written by `quorate cert user`, or the PEM text of its files. Default: QUORATE_TLS, or no TLS. */
  readonly tls?: string | TlsFiles | undefined;
  /** The name in the nodes' certificates, if they run with `--tls-name`. Default: QUORATE_TLS_NAME. */
  readonly tlsName?: string | undefined;
  /** The authentication token from `quorate auth token add`. Default: QUORATE_TOKEN. */
  readonly authToken?: string | undefined;
  /** Makes reads default to the level `at-least`: any replica answers, with everything that this session has seen. */
  readonly sessionToken?: SessionToken | undefined;
  /** The timeout of one request including its retries, up to 45,000. Default: 10,000. */
  readonly timeoutMs?: number | undefined;
  /** Sends the operations of one event-loop tick as a batch. Default: true. */
  readonly batching?: boolean | undefined;
  /** The longest wait of a write for a larger batch, from 0 to 1,000 ms. Only a busy client waits. Default: 20. */
  readonly lingerMs?: number | undefined;
  /** Ranges, watches, and `stale` and `at-least` reads prefer the nodes with this `--zone`, including read replicas. */
  readonly zone?: string | undefined;
}

const defaultEndpoint = '127.0.0.1:7400';

const connectRules: OptionRules<ConnectOptions> = {
  endpoints: {
    expected: "an array of 'host:port' strings",
    accepts: (value) => (Array.isArray(value) ? value : [value]).every(stringRule.accepts),
  },
  tls: {
    expected: 'a directory, or { ca, cert, key } with PEM text',
    accepts: (value) => typeof value === 'string' || isTlsFiles(value),
  },
  tlsName: stringRule,
  authToken: stringRule,
  sessionToken: requestRules.sessionToken,
  timeoutMs: requestRules.timeoutMs,
  batching: booleanRule,
  lingerMs: { expected: lingerRange, accepts: isLingerMs },
  addressMap: {
    expected: "an object such as { 'node-1:7400': '127.0.0.1:17400' }",
    accepts: (value) => Object.prototype.toString.call(value) === '[object Object]',
  },
  zone: { expected: zoneFormat, accepts: isZone },
};

function isTlsFiles(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return false;
  const names = Object.keys(value);
  return names.includes('ca') && names.every((name) => ['ca', 'cert', 'key'].includes(name));
}

/**
 * The root store, with string values and no namespace. It owns the connections, which the stores
 * from `namespace()`, `json()` and `bytes()` share.
 */
export class KvConnection extends KvStore<string> {
  /**
   * The low-level client on the same connections, for binary keys, transactions with an `else`
   * branch, and administration.
   */
  readonly client: QuorateClient;

  constructor(client: QuorateClient, sessionToken: SessionToken | undefined) {
    super({ client, prefix: '', codec: textCodec, sessionToken });
    this.client = client;
  }

  /**
   * Executes a Redis command on the keys of one slot, and returns the decoded reply. An error reply rejects. The
   * command is not retried after an unknown outcome, and a blocking command returns at once.
   *
   * @example
   * await kv.redis('RPUSH', 'steps', 'build', 'test');
   * console.log(await kv.redis('LRANGE', 'steps', 0, -1)); // [ 'build', 'test' ]
   */
  redis(command: string, ...args: readonly RedisArgument[]): Promise<RedisReply> {
    return executeAsText(this.client, command, args);
  }

  /** Works like `redis`, but returns stored strings as bytes, and hashes as flat arrays of fields and values. */
  redisBytes(command: string, ...args: readonly RedisArgument[]): Promise<RedisReply<Uint8Array>> {
    return executeAsBytes(this.client, command, args);
  }

  /**
   * Closes the connections. Operations in flight and later ones reject with KV_CANCELLED, also on
   * stores derived from this one.
   */
  close(): void {
    this.client.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  /** Works like `close`, but first revokes the connection's leases, which releases its locks. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.client[Symbol.asyncDispose]();
  }
}

/**
 * Returns a client for a cluster. Connections open on first use, so an unreachable cluster fails the first operation
 * and not this call. Throws a `KvError` with the code KV_INVALID for invalid options.
 *
 * @example
 * const kv = connect({ endpoints: ['127.0.0.1:7400', '127.0.0.1:7410'] });
 * await kv.put('greeting', 'hello');
 * console.log(await kv.get('greeting')); // hello
 * kv.close();
 */
export function connect(options: ConnectOptions = {}): KvConnection {
  checkOptions(options, connectRules, `connect({ endpoints: ['${defaultEndpoint}'] })`);
  try {
    const client = new QuorateClient(resolveClientOptions(options, process.env));
    return new KvConnection(client, options.sessionToken);
  } catch (error) {
    // The constructor does no network I/O: it fails only for malformed endpoints, tokens or certificates.
    throw invalid(messageOf(error));
  }
}

/** Fills in the options that the caller left out from the environment variables that the CLI also reads. */
export function resolveClientOptions(
  options: ConnectOptions,
  environment: Readonly<Record<string, string | undefined>>,
): ClientOptions {
  // A blank variable counts as unset, because that is what an undefined `${TOKEN}` becomes in a Compose file.
  const readVariable = (name: string): string | undefined => environment[name]?.trim() || undefined;
  const {
    endpoints = readVariable('QUORATE_ENDPOINTS') ?? defaultEndpoint,
    tls = readVariable('QUORATE_TLS'),
    tlsName = readVariable('QUORATE_TLS_NAME'),
    authToken = readVariable('QUORATE_TOKEN'),
    timeoutMs,
    lingerMs,
    addressMap,
    zone,
    batching = true,
  } = options;
  return {
    endpoints:
      typeof endpoints === 'string' ? endpoints.split(',').map((part) => part.trim()) : endpoints,
    batching,
    ...(tls !== undefined && { tls }),
    ...(tlsName !== undefined && { tlsName }),
    ...(authToken !== undefined && { authToken }),
    ...(timeoutMs !== undefined && { timeoutMs }),
    ...(lingerMs !== undefined && { lingerMs }),
    ...(addressMap !== undefined && { addressMap }),
    ...(zone !== undefined && { zone }),
  };
}
