/** Connections to servers that speak the protocol of Redis, alone or as a cluster. */
import { setTimeout } from 'node:timers/promises';
import type { ConnectionOptions } from 'node:tls';
import { Cluster, Redis } from 'ioredis';
import { formatAddress, type Address } from '../../config/address.js';
import { messageOf } from '../../errors.js';
import { UsageError } from '../output.js';

export interface Server extends Address {
  readonly username?: string;
  readonly password?: string;
  readonly database: number;
  readonly isEncrypted: boolean;
  /** Whom this side trusts, and its own certificate; those of the system if absent. */
  readonly tls?: ConnectionOptions;
  /** For each command. */
  readonly timeoutMs: number;
}

export type Reply = Buffer | number | null | readonly Reply[];
export type Words = readonly [command: string, ...words: (string | Buffer | number)[]];

/** The other side refuses this key, or cannot hold it; others may do. */
export class Refused extends Error {
  override readonly name = 'Refused';
  /** The same for all keys that have the same problem. */
  readonly kind: string;

  constructor(kind: string, detail = kind) {
    super(detail);
    this.kind = kind;
  }
}

const reconnectionsMax = 10;
/** WRONGTYPE: the key got another type while it was read. */
const refusing = /^(ERR|EXECABORT|WRONGTYPE) /;
/** Quorate had no leader for the key in time, or does not know whether it has applied the write. */
const passing = /^(UNKNOWN|TRYAGAIN|CLUSTERDOWN) /;
const triesMax = 10;

export class Connection {
  /** What INFO says. */
  readonly info: string;
  private readonly client: Redis | Cluster;
  private readonly name: string;

  private constructor(client: Redis | Cluster, name: string, info: string) {
    this.client = client;
    this.name = name;
    this.info = info;
  }

  static async open(server: Server): Promise<Connection> {
    const name = formatAddress(server);
    const { host, port, username, password, database, isEncrypted, tls = {}, timeoutMs } = server;
    const options = {
      ...{ username, password, lazyConnect: true, disableClientInfo: true },
      ...{ protocol: 2 as const, connectTimeout: timeoutMs, commandTimeout: timeoutMs },
      ...(isEncrypted ? { tls } : {}),
    };
    let isOpen = false;
    // A wrong address or password is told at once; a connection that has worked may come back.
    const retry = (times: number): number | null =>
      isOpen && times <= reconnectionsMax ? times * 100 : null;
    const single = new Redis({ ...options, host, port, db: database, retryStrategy: retry });
    await connect(single, name);
    isOpen = true;
    const info = await single.info();
    if (!info.includes('redis_mode:cluster')) {
      await checkDatabase(single, name, database);
      return new Connection(single, name, info);
    }
    single.disconnect();
    if (database !== 0) throw new UsageError(`${name} is a cluster, which has only database 0`);
    const cluster = new Cluster([{ host, port }], {
      ...{ redisOptions: options, lazyConnect: true, slotsRefreshTimeout: timeoutMs },
      clusterRetryStrategy: retry,
    });
    await connect(cluster, name);
    return new Connection(cluster, name, info);
  }

  /** Rejects with Refused if the problem is this key or command. */
  ask(...[command, ...words]: Words): Promise<Reply> {
    return this.attempt(() => this.client.callBuffer(command, words) as Promise<Reply>);
  }

  /** Carries out all commands as one transaction: no reader sees a part of a value. */
  askTogether(commands: readonly Words[]): Promise<readonly unknown[]> {
    return this.attempt(async () => {
      const transaction = this.client.multi();
      for (const [command, ...words] of commands) transaction.call(command, words);
      const replies = (await transaction.exec()) ?? [];
      for (const [error] of replies) if (error !== null) throw error;
      return replies.map(([, reply]) => reply);
    });
  }

  /** Asks each server that has keys of its own for its current INFO. */
  readInfos(): Promise<readonly string[]> {
    return Promise.all(this.masters().map((each) => each.attempt(() => each.client.info())));
  }

  /** Each server that has keys of its own. */
  masters(): readonly Connection[] {
    if (!(this.client instanceof Cluster)) return [this];
    return this.client.nodes('master').map((node) => new Connection(node, this.name, this.info));
  }

  close(): void {
    this.client.disconnect();
  }

  /** May carry out a command twice: each of them leaves the same behind then. */
  private async attempt<T>(run: () => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      try {
        return await run();
      } catch (error) {
        const { message } = error as Error;
        if (refusing.test(message)) throw new Refused('refused', message.replace(refusing, ''));
        if (!passing.test(message) || tries === triesMax)
          throw new Error(`${this.name}: ${message}`, { cause: error });
        await setTimeout(tries * 20);
      }
    }
  }
}

/** ioredis ignores a SELECT that fails while it connects, and stays in database 0. */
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
  // It says why; the rejection says only that the connection is closed.
  client.on('error', (error: Error) => (reason = error));
  try {
    await client.connect();
  } catch (error) {
    client.disconnect();
    const { message } = reason ?? (error as Error);
    throw new Error(`${name}: ${message}`, { cause: error });
  }
}
