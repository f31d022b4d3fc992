/** Opens the ioredis clients of an import, for a single server or for a cluster. */
import type { ConnectionOptions } from 'node:tls';
import { Cluster, Redis, type RedisOptions } from 'ioredis';
import { formatAddress, type Address } from '../../config/address.js';
import { LookupConnector } from './lookup-connector.js';
import { processClock } from '../../runtime/clock.js';
import { withTimeout } from '../../runtime/waits.js';

export type Client = Redis | Cluster;

export interface ServerOptions extends Address {
  readonly username?: string;
  readonly password?: string;
  readonly database: number;
  /** True if the connection uses TLS. */
  readonly isEncrypted: boolean;
  /** The trusted CAs and the client certificate. If absent, the system's CAs are trusted. */
  readonly tls?: ConnectionOptions;
  /** The timeout for connecting, and for each command unless `commandDeadlineMs` is set. */
  readonly timeoutMs: number;
  /**
   * The time after which the server itself ends a command. Quorate has such a deadline, which lets an
   * import repeat a command that got no reply (`client-pool.ts`).
   */
  readonly commandDeadlineMs?: number;
}

const reconnectionsMax = 10;
/**
 * ioredis silently repeats a command after MOVED, TRYAGAIN or CLUSTERDOWN. For Quorate it does so only this
 * often, because the pool would mistake a long series of attempts for a node that does not reply.
 */
const redirectionsMax = 3;

export function buildIoredisOptions(
  server: ServerOptions,
): RedisOptions & { readonly replyMapping?: 'legacy' } {
  const { username, password, isEncrypted, tls = {}, timeoutMs, commandDeadlineMs } = server;
  return {
    username,
    password,
    Connector: LookupConnector,
    lazyConnect: true,
    disableClientInfo: true,
    protocol: 2,
    connectTimeout: timeoutMs,
    ...(commandDeadlineMs === undefined && { commandTimeout: timeoutMs }),
    ...(isEncrypted && { tls }),
  };
}

const findRetryDelayMs = (times: number): number | null =>
  times <= reconnectionsMax ? times * 100 : null;

export async function connectToServer(server: ServerOptions): Promise<Redis> {
  const { host, port, database: db } = server;
  let isOpen = false;
  // The first connection is not retried, so a wrong address or password fails immediately. An
  // established connection reconnects.
  const retryStrategy = (times: number): number | null => (isOpen ? findRetryDelayMs(times) : null);
  const client = new Redis({ ...buildIoredisOptions(server), host, port, db, retryStrategy });
  // ioredis' own timeout ends with the TCP handshake, which the kernel completes even for a frozen
  // server. A client without `commandTimeout` would then wait forever for its first reply.
  await connect(
    client,
    server,
    server.commandDeadlineMs === undefined ? undefined : server.timeoutMs,
  );
  isOpen = true;
  return client;
}

/** Connects to the cluster of `server`. If that node is down, one of `otherNodes` is enough. */
export async function connectToCluster(
  server: ServerOptions,
  otherNodes: readonly Address[] = [],
): Promise<Cluster> {
  const nodes = [server, ...otherNodes].map(({ host, port }) => ({ host, port }));
  const client = new Cluster(nodes, {
    redisOptions: buildIoredisOptions(server),
    lazyConnect: true,
    // Each connection looks up its own name, because ioredis would give up on all nodes if one name failed.
    dnsLookup: (host, callback) => callback(null, host),
    // The ready check is disabled, because with it `connect` never settles while the cluster
    // reports `cluster_state:fail`.
    enableReadyCheck: false,
    slotsRefreshTimeout: server.timeoutMs,
    clusterRetryStrategy: findRetryDelayMs,
    ...(server.commandDeadlineMs !== undefined && { maxRedirections: redirectionsMax }),
  });
  await connect(client, server);
  return client;
}

/** Returns the addresses of a cluster's primaries, or undefined for a single server. */
export function listPrimaryAddresses(client: Client): readonly Address[] | undefined {
  if (!(client instanceof Cluster)) return undefined;
  return client.nodes('master').map(({ options: { host = '', port = 0 } }) => ({ host, port }));
}

async function connect(client: Client, server: Address, limitMs?: number): Promise<void> {
  let reason: Error | undefined;
  // The error event carries the real cause; the rejection only says that the connection is closed.
  client.on('error', (error: Error) => (reason = error));
  try {
    if (limitMs === undefined) return await client.connect();
    await withTimeout(processClock, limitMs, client.connect(), () => {
      throw new Error('connecting timed out (--timeout)');
    });
  } catch (error) {
    client.disconnect();
    // An error of OpenSSL has a short `reason`, whereas its message includes a position in C source.
    const failure: Error & { readonly reason?: string } = reason ?? (error as Error);
    const message = `${formatAddress(server)}: ${failure.reason ?? failure.message}`;
    throw new Error(message, { cause: error });
  }
}
