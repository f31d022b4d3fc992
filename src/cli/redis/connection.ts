/**
 * An ioredis connection to the source or target of an import, which may be a single server or a
 * Redis Cluster.
 */
import { setTimeout } from 'node:timers/promises';
import type { ConnectionOptions } from 'node:tls';
import { Cluster, Redis } from 'ioredis';
import { formatAddress, type Address } from '../../config/address.js';
import { messageOf } from '../../errors.js';
import { KeyRejected } from '../../rdb/format.js';
import { UsageError } from '../output.js';

export { KeyRejected };

export interface ServerOptions extends Address {
  readonly username?: string;
  readonly password?: string;
  readonly database: number;
  /** True if the connection uses TLS. */
  readonly isEncrypted: boolean;
  /** The trusted CAs and the client certificate. If absent, the system's CAs are trusted. */
  readonly tls?: ConnectionOptions;
  /** The timeout for connecting, and for each command. */
  readonly timeoutMs: number;
}

export type Reply = Buffer | number | null | readonly Reply[];
export type RedisArgv = readonly [command: string, ...words: (string | Buffer | number)[]];

const reconnectionsMax = 10;
/**
 * Matches errors that concern only one key. WRONGTYPE means that the key changed its type while it
 * was being read.
 */
const keyErrorPattern = /^(ERR|EXECABORT|BUSYGROUP|CROSSSLOT|NOGROUP|WRONGTYPE) /;
/**
 * Matches transient errors: Quorate had no leader for the key in time, or does not know whether it
 * applied the write, a script blocks Redis, or ioredis has lost the connection to a node.
 */
const transientErrorPattern =
  /^(UNKNOWN|TRYAGAIN|CLUSTERDOWN|TIMEOUT|BUSY|Connection is closed|Command aborted|Too many Cluster redirections)\b/;
const attemptsMax = 10;
/**
 * A command with all its retries may take this many times --timeout. The number of attempts alone is no
 * useful limit, because ioredis repeats each of them up to 16 times in a cluster.
 */
const timeoutsPerCommandMax = 3;

/** Reports that a server, or a node of its cluster, has stopped serving commands. */
export class ServerUnavailable extends Error {
  override readonly name = 'ServerUnavailable';
}

/** Returns true if a reply to INFO comes from a node of a cluster. Valkey has renamed the field. */
export const isCluster = (info: string): boolean => /^(redis|server)_mode:cluster/m.test(info);

export class RedisConnection {
  /** The server's reply to INFO at the time of connecting. */
  readonly info: string;
  readonly displayAddress: string;
  private readonly client: Redis | Cluster;
  private readonly timeoutMs: number;
  /** Once this is set, every command fails at once, so that queued commands do not time out in turn. */
  private outage: ServerUnavailable | undefined;

  private constructor(client: Redis | Cluster, name: string, info: string, timeoutMs: number) {
    this.timeoutMs = timeoutMs;
    this.client = client;
    this.displayAddress = name;
    this.info = info;
  }

  /** With `isDirect`, a connection to a node of a cluster reaches only that node. */
  static async open(server: ServerOptions, isDirect = false): Promise<RedisConnection> {
    const name = formatAddress(server);
    const { host, port, username, password, database, isEncrypted, tls = {}, timeoutMs } = server;
    const options = {
      username,
      password,
      lazyConnect: true,
      disableClientInfo: true,
      protocol: 2 as const,
      connectTimeout: timeoutMs,
      commandTimeout: timeoutMs,
      ...(isEncrypted ? { tls } : {}),
    };
    let isOpen = false;
    // The first connection is not retried, so a wrong address or password fails immediately. An
    // established connection reconnects.
    const retry = (times: number): number | null =>
      isOpen && times <= reconnectionsMax ? times * 100 : null;
    const single = new Redis({ ...options, host, port, db: database, retryStrategy: retry });
    await connect(single, name);
    const info = await single.info().catch((cause: unknown) => {
      single.disconnect();
      throw new Error(`${name}: ${messageOf(cause)}`, { cause });
    });
    isOpen = true;
    if (isDirect || !isCluster(info)) {
      await checkDatabase(single, name, database);
      return new RedisConnection(single, name, info, timeoutMs);
    }
    single.disconnect();
    if (database !== 0) throw new UsageError(`${name} is a cluster, which has only database 0`);
    const cluster = new Cluster([{ host, port }], {
      redisOptions: options,
      lazyConnect: true,
      // The ready check is disabled, because with it `connect` never settles while the cluster
      // reports `cluster_state:fail`.
      enableReadyCheck: false,
      slotsRefreshTimeout: timeoutMs,
      clusterRetryStrategy: retry,
    });
    await connect(cluster, name);
    return new RedisConnection(cluster, name, info, timeoutMs);
  }

  /**
   * Executes one command. Rejects with KeyRejected if the error concerns only this key or command.
   */
  execute(...argv: RedisArgv): Promise<Reply> {
    return this.executeArgv(argv);
  }

  /** Works like `execute`, for more arguments than a function call can take. */
  executeArgv([command, ...args]: RedisArgv): Promise<Reply> {
    return this.withRetries(() => this.client.callBuffer(command, args) as Promise<Reply>);
  }

  /** Executes the commands in one MULTI transaction, so that no reader sees a partial value. */
  executeTransaction(commands: readonly RedisArgv[]): Promise<readonly unknown[]> {
    return this.withRetries(async () => {
      const transaction = this.client.multi();
      for (const [command, ...args] of commands) transaction.call(command, args);
      const replies = (await transaction.exec()) ?? [];
      for (const [error] of replies) if (error !== null) throw error;
      return replies.map(([, reply]) => reply);
    });
  }

  /** Works like `executeTransaction` on a single server, but returns strings as bytes instead of UTF-8. */
  readAtomically(commands: readonly RedisArgv[]): Promise<readonly Reply[]> {
    return this.withRetries(async () => {
      const pipeline = this.client.pipeline();
      for (const [command, ...args] of [['multi'], ...commands, ['exec']] as const)
        pipeline.callBuffer(command, args);
      const results = (await pipeline.exec()) ?? [];
      for (const [error] of results) if (error !== null) throw error;
      const replies = results.at(-1)?.[1] as readonly (Reply | Error)[];
      for (const reply of replies) if (reply instanceof Error) throw reply;
      return replies as readonly Reply[];
    });
  }

  /** Fetches the current INFO of each primary. */
  readInfoOfPrimaries(): Promise<readonly string[]> {
    return Promise.all(
      this.listPrimaries().map((each) => each.withRetries(() => each.client.info())),
    );
  }

  /** Returns a connection to each primary of a cluster, or this connection for a single server. */
  listPrimaries(): readonly RedisConnection[] {
    if (!(this.client instanceof Cluster)) return [this];
    return this.client
      .nodes('master')
      .map((node) => new RedisConnection(node, this.displayAddress, this.info, this.timeoutMs));
  }

  /** Returns the addresses of a cluster's primaries, or undefined for a single server. */
  listPrimaryAddresses(): readonly Address[] | undefined {
    if (!(this.client instanceof Cluster)) return undefined;
    return this.client
      .nodes('master')
      .map(({ options: { host = '', port = 0 } }) => ({ host, port }));
  }

  close(): void {
    this.client.disconnect();
  }

  /**
   * Retries `run` after transient errors. A command may execute twice, so the commands of an import
   * must be idempotent, or detect that they have run twice.
   */
  private withRetries<T>(run: () => Promise<T>): Promise<T> {
    const limitMs = timeoutsPerCommandMax * this.timeoutMs;
    return new Promise((resolve, reject) => {
      const giveUp = (): void =>
        reject(this.recordOutage(`retries timed out after ${limitMs / 1000} s`));
      const timer = globalThis.setTimeout(giveUp, limitMs);
      this.retry(run)
        .finally(() => clearTimeout(timer))
        .then(resolve, reject);
    });
  }

  private async retry<T>(run: () => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      if (this.outage !== undefined) throw this.outage;
      try {
        return await run();
      } catch (error) {
        // EXECABORT only says that a queued command was refused, whose own error has the reason.
        const failure = error as Error & { previousErrors?: readonly Error[] };
        const { message } = failure.previousErrors?.[0] ?? failure;
        if (keyErrorPattern.test(message))
          throw new KeyRejected('refused', message.replace(keyErrorPattern, ''));
        // A command that has timed out is not repeated, because a frozen node could still execute it
        // later, and overwrite a newer value.
        if (message === 'Command timed out')
          throw this.recordOutage('a command timed out (--timeout)');
        if (!transientErrorPattern.test(message))
          throw new Error(`${this.displayAddress}: ${message}`, { cause: error });
        if (tries === attemptsMax) throw this.recordOutage(message);
        await setTimeout(tries ** 2 * 20);
      }
    }
  }

  private recordOutage(problem: string): ServerUnavailable {
    const cause =
      this.client instanceof Cluster
        ? ': a node of this cluster is overloaded or unreachable, or too many are down'
        : '';
    return (this.outage ??= new ServerUnavailable(`${this.displayAddress}: ${problem}${cause}`));
  }
}

/**
 * Verifies that the database can be selected. ioredis ignores a SELECT that fails while it
 * connects, and stays in database 0.
 */
async function checkDatabase(client: Redis, name: string, database: number): Promise<void> {
  if (database === 0) return;
  try {
    await client.select(database);
  } catch (error) {
    client.disconnect();
    throw new UsageError(`${name} refuses database ${database}: ${messageOf(error)}`);
  }
}

async function connect(client: Redis | Cluster, name: string): Promise<void> {
  let reason: Error | undefined;
  // The error event carries the real cause; the rejection only says that the connection is closed.
  client.on('error', (error: Error) => (reason = error));
  try {
    await client.connect();
  } catch (error) {
    client.disconnect();
    // An error of OpenSSL has a short `reason`, whereas its message includes a position in C source.
    const failure: Error & { readonly reason?: string } = reason ?? (error as Error);
    throw new Error(`${name}: ${failure.reason ?? failure.message}`, { cause: error });
  }
}
