/**
 * The differences between Redis versions and LedisDB that matter for an import. All of them speak
 * RESP, but their commands differ.
 */
import type { ValueType } from '../../rdb/format.js';
import { isCluster, type RedisConnection, type Reply } from './connection.js';
import type { ElementServer } from '../kv/element-reader.js';

/** The server-specific way to list keys and to read their types and expiry times. */
export interface Dialect {
  /** Yields the server's keys page by page. A key may appear twice. */
  readonly keys: (
    connection: RedisConnection,
    pattern?: string,
  ) => AsyncGenerator<readonly Buffer[]>;
  /**
   * Returns a key's type, or `none` if it does not exist. In LedisDB a key can have several types,
   * such as `string and list`.
   */
  readonly readType: (connection: RedisConnection, key: Buffer) => Promise<string>;
  /**
   * Returns a key's expiry in Unix milliseconds, -1 if it has none, or -2 if the key is absent.
   */
  readonly readExpiry: (
    connection: RedisConnection,
    key: Buffer,
    type: ValueType,
  ) => Promise<number>;
  /**
   * The possible error of an expiry time, because some servers report only the remaining time to
   * live.
   */
  readonly toleranceMs: number;
  readonly scan: ElementServer['scan'];
}

const scanPageLength = 1000;
const ttlToleranceMs = 5000;

/** Yields all pages of a cursor-based scan. */
async function* scanPages(
  fetchPage: (cursor: Buffer) => Promise<Reply>,
  end: string,
  start = end,
): AsyncGenerator<readonly Buffer[]> {
  let cursor: Buffer = Buffer.from(start);
  do {
    const [next, page] = (await fetchPage(cursor)) as readonly [Buffer, readonly Buffer[] | null];
    yield page ?? [];
    cursor = next;
  } while (!cursor.equals(Buffer.from(end)));
}

function ttlToExpiry(ttl: number, unitMs: number): number {
  return ttl < 0 ? ttl : Date.now() + ttl * unitMs;
}

const redisDialect: Dialect = {
  async *keys(connection, pattern) {
    const match = pattern === undefined ? [] : ['MATCH', pattern];
    for (const master of connection.listPrimaries())
      yield* scanPages(
        (cursor) => master.execute('SCAN', cursor, ...match, 'COUNT', scanPageLength),
        '0',
      );
  },
  readType: async (connection, key) => String(await connection.execute('TYPE', key)),
  readExpiry: async (connection, key) => Number(await connection.execute('PEXPIRETIME', key)),
  toleranceMs: 0,
  scan: { prefix: '', end: '0' },
};

/** Redis before 7.0 lacks PEXPIRETIME, so the expiry is derived from PTTL. */
const preRedis7Dialect: Dialect = {
  ...redisDialect,
  readExpiry: async (connection, key) =>
    ttlToExpiry(Number(await connection.execute('PTTL', key)), 1),
  toleranceMs: ttlToleranceMs,
};

/**
 * On the cluster port of Quorate 0.6.0, the cursor 0 covers only the shards that the node leads. From a cursor that
 * a node has not issued, it instead restarts the cursor's slot and covers all later slots of the cluster
 * (`resp/store/scan-cursors.ts`). This cursor lies in slot 0.
 */
const wholeClusterCursor = '1';

/** One node lists all keys of Quorate. If it dies, another continues from the same cursor. */
const quorateClusterDialect: Dialect = {
  ...redisDialect,
  keys(connection, pattern) {
    const options = [...(pattern === undefined ? [] : ['MATCH', pattern]), 'COUNT', scanPageLength];
    const fetchPage = (cursor: Buffer): Promise<Reply> =>
      connection.executeOnOneNode('SCAN', cursor, ...options);
    return scanPages(fetchPage, '0', wholeClusterCursor);
  },
};

interface LedisType {
  /** The type's name in the XSCAN command. */
  readonly name: string;
  /** The command that checks whether a key of this type exists. */
  readonly exists: string;
  /** The command that returns the remaining time to live in seconds. */
  readonly ttl: string;
}

/** LedisDB has a separate keyspace, with separate commands, for each type. */
const ledisTypes: Readonly<Partial<Record<ValueType, LedisType>>> = {
  string: { name: 'KV', exists: 'EXISTS', ttl: 'TTL' },
  list: { name: 'LIST', exists: 'LKEYEXISTS', ttl: 'LTTL' },
  hash: { name: 'HASH', exists: 'HKEYEXISTS', ttl: 'HTTL' },
  set: { name: 'SET', exists: 'SKEYEXISTS', ttl: 'STTL' },
  zset: { name: 'ZSET', exists: 'ZKEYEXISTS', ttl: 'ZTTL' },
};

const ledisDialect: Dialect = {
  async *keys(connection, pattern) {
    if (pattern !== undefined)
      throw new Error('LedisDB does not support Redis glob patterns: omit --match');
    for (const { name } of Object.values(ledisTypes))
      yield* scanPages(
        (cursor) => connection.execute('XSCAN', name, cursor, 'COUNT', scanPageLength),
        '',
      );
  },
  readType: async (connection, key) => {
    const types = Object.entries(ledisTypes);
    const counts = await Promise.all(
      types.map(([, { exists }]) => connection.execute(exists, key)),
    );
    const found = types.filter((_, at) => Number(counts[at]) > 0).map(([type]) => type);
    return found.join(' and ') || 'none';
  },
  readExpiry: async (connection, key, type) =>
    ttlToExpiry(Number(await connection.execute(ledisTypes[type]?.ttl ?? 'TTL', key)), 1000),
  toleranceMs: ttlToleranceMs,
  scan: { prefix: 'X', end: '' },
};

export function detectDialect({ info }: RedisConnection): Dialect {
  const [, version] = /^redis_version:(\d+)/m.exec(info) ?? [];
  if (version === undefined) return ledisDialect;
  if (info.includes('quorate_version') && isCluster(info)) return quorateClusterDialect;
  return Number(version) < 7 ? preRedis7Dialect : redisDialect;
}

/** A command that reports a key's expiry, and the conversion of its reply to that of PEXPIRETIME. */
export interface ExpiryQuery {
  readonly command: string;
  readonly toExpiry: (reply: number) => number;
}

/** Returns the query of a Redis or Valkey server, for a caller that sends it within a transaction. */
export function findExpiryQuery(connection: RedisConnection): ExpiryQuery {
  return detectDialect(connection) === redisDialect
    ? { command: 'PEXPIRETIME', toExpiry: (timeMs) => timeMs }
    : { command: 'PTTL', toExpiry: (ttlMs) => ttlToExpiry(ttlMs, 1) };
}

/** Hash fields can expire from Redis 7.4 and Valkey 9 on. Valkey reports Redis 7.2 whatever its version is. */
export function hasFieldExpiry({ info }: RedisConnection): boolean {
  const findVersion = (field: RegExp): number => Number(field.exec(info)?.[1]);
  return (
    findVersion(/^redis_version:(\d+\.\d)/m) >= 7.4 || findVersion(/^valkey_version:(\d+)/m) >= 9
  );
}
