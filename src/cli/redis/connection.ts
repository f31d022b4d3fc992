/**
 * An ioredis connection to the source or target of an import, which may be a single server or a
 * Redis Cluster.
 */
import { setTimeout } from 'node:timers/promises';
import { Cluster, type Redis } from 'ioredis';
import { formatAddress, type Address } from '../../config/address.js';
import { messageOf } from '../../runtime/errors.js';
import { processClock } from '../../runtime/clock.js';
import { withTimeout } from '../../runtime/waits.js';
import { KeyRejected } from '../../rdb/format.js';
import { UsageError } from '../output.js';
import { AdaptiveWindow } from './adaptive-window.js';
import { ClientPool, NoReply } from './client-pool.js';
import {
  connectToCluster,
  connectToServer,
  listPrimaryAddresses,
  type Client,
  type ServerOptions,
} from './clients.js';

export { KeyRejected, type ServerOptions };

export type Reply = Buffer | number | null | readonly Reply[];
export type RedisArgv = readonly [command: string, ...words: (string | Buffer | number)[]];

/**
 * Matches errors that concern only one key. WRONGTYPE means that the key changed its type while it
 * was being read.
 */
const keyErrorPattern = /^(ERR|EXECABORT|BUSYGROUP|BUSYKEY|CROSSSLOT|NOGROUP|WRONGTYPE) /;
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
/** A command to Quorate gets at least this many attempts, because a single slow one may exceed the time limit. */
const quorateAttemptsMin = 3;
/** The import gives up once this many attempts of a command to Quorate have got no reply. */
const silentAttemptsMax = 2;
const pauseMsMax = 2000;
/** The adaptive window counts this many bytes for each argument of a command, besides its content. */
const wordOverheadBytes = 16;

/** Reports that a server, or a node of its cluster, has stopped serving commands. */
export class ServerUnavailable extends Error {
  override readonly name = 'ServerUnavailable';
}

/** Returns true if a server has refused a command, as it does if the command is disabled or the user may not run it. */
export const isForbidden = (error: unknown): boolean =>
  error instanceof KeyRejected || messageOf(error).includes('NOPERM');

/** Returns true if a reply to INFO comes from a node of a cluster. Valkey has renamed the field. */
export const isCluster = (info: string): boolean => /^(redis|server)_mode:cluster/m.test(info);

/** Reads INFO with current key counts. Quorate may answer a plain INFO with older ones, which could hide a database. */
async function readInfo(client: Pick<Client, 'info'>): Promise<string> {
  const info = await client.info();
  return info.includes('quorate_version') ? client.info('default') : info;
}

export class RedisConnection {
  /** The server's reply to INFO at the time of connecting. */
  readonly info: string;
  readonly displayAddress: string;
  /** A Redis server has one client. Quorate has a pool, whose requests pass through `window`. */
  private readonly link: Client | ClientPool;
  private readonly window = new AdaptiveWindow(() => performance.now());
  private readonly timeoutMs: number;
  /** Once this is set, every command fails at once, so that queued commands do not time out in turn. */
  private outage: ServerUnavailable | undefined;
  /** Selects the primary for `executeOnOneNode`. It advances after each failed attempt. */
  private nodeTurn = 0;

  private constructor(link: Client | ClientPool, name: string, info: string, timeoutMs: number) {
    this.timeoutMs = timeoutMs;
    this.link = link;
    this.displayAddress = name;
    this.info = info;
  }

  /** With `isDirect`, a connection to a node of a cluster reaches only that node. */
  static async open(server: ServerOptions, isDirect = false): Promise<RedisConnection> {
    const name = formatAddress(server);
    const { commandDeadlineMs, ...withoutDeadline } = server;
    const { database, timeoutMs } = server;
    const single = await connectToServer(withoutDeadline);
    const info = await readInfo(single).catch((cause: unknown) => {
      single.disconnect();
      throw new Error(`${name}: ${messageOf(cause)}`, { cause });
    });
    const isSingle = isDirect || !isCluster(info);
    if (isSingle) await checkDatabase(single, name, database);
    if (isSingle && commandDeadlineMs === undefined)
      return new RedisConnection(single, name, info, timeoutMs);
    single.disconnect();
    if (!isSingle && database !== 0)
      throw new UsageError(`${name} is a cluster, which has only database 0`);
    const connect = (nodes: readonly Address[]): Promise<Client> =>
      isSingle ? connectToServer(server) : connectToCluster(server, nodes);
    const link = await (commandDeadlineMs === undefined
      ? connect([])
      : ClientPool.open({ name, connect, replyWaitMs: commandDeadlineMs + timeoutMs }));
    return new RedisConnection(link, name, info, timeoutMs);
  }

  /** True if a node of Quorate has left commands unanswered, which it may still execute. */
  get hasAbandonedCommands(): boolean {
    return this.link instanceof ClientPool && this.link.hasAbandonedCommands;
  }

  private get client(): Client {
    return this.link instanceof ClientPool ? this.link.firstClient : this.link;
  }

  /**
   * Executes one command. Rejects with KeyRejected if the error concerns only this key or command.
   */
  execute(...argv: RedisArgv): Promise<Reply> {
    return this.executeArgv(argv);
  }

  /** Works like `execute`, for more arguments than a function call can take. */
  executeArgv(argv: RedisArgv): Promise<Reply> {
    const [command, ...args] = argv;
    return this.withRetries([argv], (client) => client.callBuffer(command, args) as Promise<Reply>);
  }

  /**
   * Executes a command without keys. In a cluster, all such commands go to the same primary until it
   * fails, and then to another.
   */
  executeOnOneNode(...argv: RedisArgv): Promise<Reply> {
    const [command, ...args] = argv;
    return this.withRetries([argv], async (client) => {
      const nodes = listPrimaryClients(client);
      const node = nodes[this.nodeTurn % nodes.length] ?? client;
      try {
        return (await node.callBuffer(command, args)) as Reply;
      } catch (error) {
        this.nodeTurn++;
        throw error;
      }
    });
  }

  /** Executes the commands in one MULTI transaction, so that no reader sees a partial value. */
  executeTransaction(commands: readonly RedisArgv[]): Promise<readonly unknown[]> {
    return this.withRetries(commands, async (client) => {
      const transaction = client.multi();
      for (const [command, ...args] of commands) transaction.call(command, args);
      const replies = (await transaction.exec()) ?? [];
      for (const [error] of replies) if (error !== null) throw error;
      return replies.map(([, reply]) => reply);
    });
  }

  /** Works like `executeTransaction` on a single server, but returns strings as bytes instead of UTF-8. */
  readAtomically(commands: readonly RedisArgv[]): Promise<readonly Reply[]> {
    return this.withRetries(commands, async (client) => {
      const pipeline = client.pipeline();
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
    // Each attempt lists Quorate's primaries again, because others take over from a node that has died.
    if (this.link instanceof ClientPool)
      return this.withRetries([['INFO']], (client) =>
        Promise.all(listPrimaryClients(client).map(readInfo)),
      );
    return Promise.all(this.listPrimaries().map((each) => each.withRetries([['INFO']], readInfo)));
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
    return listPrimaryAddresses(this.client);
  }

  close(): void {
    if (this.link instanceof ClientPool) this.link.close();
    else this.link.disconnect();
  }

  /**
   * Retries `run`, which sends `commands`, after transient errors. A command may execute twice, so the
   * commands of an import must be idempotent, or detect that they have run twice.
   */
  private withRetries<T>(
    commands: readonly RedisArgv[],
    run: (client: Client) => Promise<T>,
  ): Promise<T> {
    const { link } = this;
    if (link instanceof ClientPool)
      return this.window.run(measureCommands(commands), () =>
        this.retryInPool(link, isBulk(commands), run),
      );
    const limitMs = timeoutsPerCommandMax * this.timeoutMs;
    const reply = this.retry(() => run(link));
    return withTimeout(processClock, limitMs, reply, () => {
      throw this.recordOutage(`retries timed out after ${limitMs / 1000} s`);
    });
  }

  private async retry<T>(run: () => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      if (this.outage !== undefined) throw this.outage;
      try {
        return await run();
      } catch (error) {
        const message = this.requireTransient(error);
        if (tries === attemptsMax) throw this.recordOutage(message);
        await pauseAfter(tries);
      }
    }
  }

  /**
   * Works like `retry`, for Quorate. The time that a request waits for the pool to reconnect, or for a
   * reply that never comes, does not count toward its time limit.
   */
  private async retryInPool<T>(
    pool: ClientPool,
    isSpread: boolean,
    run: (client: Client) => Promise<T>,
  ): Promise<T> {
    let [failedMs, silentAttempts] = [0, 0];
    for (let tries = 1; ; tries++) {
      if (this.outage !== undefined) throw this.outage;
      await pool.waitUntilOpen().catch((error: unknown) => {
        throw this.recordOutage(`cannot connect again (${messageOf(error)})`);
      });
      const startMs = performance.now();
      try {
        return await pool.send(isSpread, run);
      } catch (error) {
        if (error instanceof NoReply) {
          if (++silentAttempts === silentAttemptsMax) throw this.recordOutage(error.message);
          continue;
        }
        const reason = findReason(error);
        // ioredis does not follow a redirection in a transaction that also has another error, or that has
        // used up its redirections.
        const message = /^(MOVED|ASK) /.test(reason) ? reason : this.requireTransient(error);
        if (tries >= quorateAttemptsMin && failedMs > timeoutsPerCommandMax * this.timeoutMs)
          throw this.recordOutage(message);
        await pauseAfter(tries);
        failedMs += performance.now() - startMs;
      }
    }
  }

  /** Returns the message of an error after which a command may be repeated, and throws any other error. */
  private requireTransient(error: unknown): string {
    const message = findReason(error);
    if (keyErrorPattern.test(message))
      throw new KeyRejected('refused', message.replace(keyErrorPattern, ''));
    // Only a server without a deadline has this timeout. The command is not repeated, because that
    // server could still execute it at any later time.
    if (message === 'Command timed out') throw this.recordOutage('a command timed out (--timeout)');
    if (transientErrorPattern.test(message)) return message;
    throw new Error(`${this.displayAddress}: ${message}`, { cause: error });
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

function listPrimaryClients(client: Client): readonly Redis[] {
  return client instanceof Cluster ? client.nodes('master') : [client];
}

/** EXECABORT only says that a queued command was refused, so this returns that command's own error. */
function findReason(error: unknown): string {
  const failure = error as Error & { previousErrors?: readonly Error[] };
  return (failure.previousErrors?.[0] ?? failure).message;
}

/** Returns true if a request may have many keys, and so gains from a connection of its own. */
function isBulk(commands: readonly RedisArgv[]): boolean {
  return commands.length > 1 || ['MSET', 'MSETNX'].includes(commands[0]?.[0] ?? '');
}

function pauseAfter(tries: number): Promise<void> {
  return setTimeout(Math.min(pauseMsMax, tries ** 2 * 20));
}

function measureCommands(commands: readonly RedisArgv[]): number {
  let bytes = 0;
  for (const command of commands)
    for (const word of command)
      bytes += wordOverheadBytes + (typeof word === 'number' ? 0 : word.length);
  return bytes;
}
