/**
 * A connection pool behind a load balancer. Each request borrows a connection to a random node, and
 * has it to itself until the reply arrives. For example, `client.send('direct', ['GET', 'a'])` may
 * reach node 1, and the same client's next request node 3.
 */
import { Redis } from 'ioredis';
import type { SimRandom } from '../../../sim/random.js';
import { RedisClient } from '../../../support/redis-client.js';

/** An address is a port on the loopback address, or the path of a Unix socket. */
export type Address = number | string;
export type Command = readonly [name: string, ...args: (string | number)[]];

/** A command is sent by itself, between MULTI and EXEC, or as the only call of a script. */
export const routes = ['direct', 'transaction', 'script'] as const;
export type Route = (typeof routes)[number];

/** Wraps a command in a script. The declared key decides which shard's leader runs the script. */
export function wrapInScript(key: string, command: Command): Command {
  return ['EVAL', 'return redis.call(unpack(ARGV))', 1, key, ...command];
}

export class ConnectionPool {
  readonly addresses: readonly Address[];
  private readonly idleByTarget = new Map<string, Redis[]>();
  private readonly closers: (() => void)[] = [];

  constructor(addresses: readonly Address[]) {
    this.addresses = addresses;
  }

  /** Lends an idle connection to `use`, and opens a new one if none is idle. */
  async lend<T>(address: Address, db: number, use: (redis: Redis) => Promise<T>): Promise<T> {
    const target = `${address} ${db}`;
    const idle = this.idleByTarget.get(target) ?? [];
    this.idleByTarget.set(target, idle);
    const redis = idle.pop() ?? this.open(address, db);
    try {
      return await use(redis);
    } finally {
      idle.push(redis);
    }
  }

  /** Opens a connection that shows replies and pushed messages in the order of their arrival. */
  openListener(address: Address): RedisClient {
    const listener = new RedisClient(address);
    this.closers.push(() => listener.close());
    return listener;
  }

  close(): void {
    for (const close of this.closers) close();
  }

  private open(address: Address, db: number): Redis {
    const place =
      typeof address === 'string' ? { path: address } : { host: '127.0.0.1', port: address };
    // The client must not reconnect, because it would then send its unanswered commands again.
    const redis = new Redis({ ...place, db, protocol: 2, retryStrategy: () => null });
    this.closers.push(() => redis.disconnect());
    return redis;
  }
}

/** One task of an application. Its own random stream makes its choices the same in every run. */
export class PoolClient {
  readonly pool: ConnectionPool;
  readonly random: SimRandom;
  readonly database: number;

  constructor(pool: ConnectionPool, random: SimRandom, database: number) {
    this.pool = pool;
    this.random = random;
    this.database = database;
  }

  /** Returns a client for a concurrent task in the same database. */
  fork(): PoolClient {
    return new PoolClient(this.pool, this.random.split(), this.database);
  }

  pick<T>(items: readonly T[]): T {
    return this.random.weighted(items.map((item) => [item, 1]));
  }

  /** Sends a command by a route. A script declares `key`, which is by default the first argument. */
  async send(route: Route, command: Command, key = String(command[1])): Promise<unknown> {
    if (route === 'transaction') return (await this.transact([command]))[0];
    return (await this.pipeline([route === 'script' ? wrapInScript(key, command) : command]))[0];
  }

  /** Sends the commands between MULTI and EXEC, and returns their replies. */
  async transact(commands: readonly Command[]): Promise<readonly unknown[]> {
    const replies = (await this.pipeline([['MULTI'], ...commands, ['EXEC']])).at(-1);
    if (!Array.isArray(replies)) throw new Error(`EXEC has replied ${String(replies)}`);
    for (const reply of replies) if (reply instanceof Error) throw reply;
    return replies;
  }

  /** Sends the commands on one connection without waiting in between, and returns their replies. */
  pipeline(commands: readonly Command[]): Promise<readonly unknown[]> {
    return this.pool.lend(this.pick(this.pool.addresses), this.database, (redis) =>
      Promise.all(commands.map(([name, ...args]) => redis.call(name, ...args))),
    );
  }
}
