/**
 * The differences between Redis versions and LedisDB that matter for an import. All of them speak
 * RESP, but their commands differ.
 */
import type { Connection, Reply } from './connection.js';

export type ValueType = 'string' | 'list' | 'hash' | 'set' | 'zset';

export interface Dialect {
  /** Yields the server's keys page by page. A key may appear twice. */
  readonly keys: (connection: Connection, pattern?: string) => AsyncGenerator<readonly Buffer[]>;
  /**
   * Returns a key's type, or `none` if it does not exist. In LedisDB a key can have several types,
   * such as `string and list`.
   */
  readonly typeOf: (connection: Connection, key: Buffer) => Promise<string>;
  /**
   * Returns a key's expiry in Unix milliseconds. A result of 0 or less means that the key does not
   * expire.
   */
  readonly expiryOf: (connection: Connection, key: Buffer, type: ValueType) => Promise<number>;
  /**
   * The possible error of an expiry time, because some servers report only the remaining time to
   * live.
   */
  readonly toleranceMs: number;
  /**
   * The name prefix of the HSCAN, SSCAN and ZSCAN commands, and the cursor with which a scan starts
   * and ends.
   */
  readonly scan: { readonly prefix: string; readonly end: string };
}

const pageLength = 1000;
const roughMs = 5000;

/** Yields all pages of a cursor-based scan. */
export async function* pagesOf(
  ask: (cursor: Buffer) => Promise<Reply>,
  end: string,
): AsyncGenerator<readonly Buffer[]> {
  let cursor: Buffer = Buffer.from(end);
  do {
    const [next, page] = (await ask(cursor)) as readonly [Buffer, readonly Buffer[] | null];
    yield page ?? [];
    cursor = next;
  } while (!cursor.equals(Buffer.from(end)));
}

function momentOf(left: number, unitMs: number): number {
  return left < 0 ? 0 : Date.now() + left * unitMs;
}

const redis: Dialect = {
  async *keys(connection, pattern) {
    const match = pattern === undefined ? [] : ['MATCH', pattern];
    for (const master of connection.masters())
      yield* pagesOf((cursor) => master.ask('SCAN', cursor, ...match, 'COUNT', pageLength), '0');
  },
  typeOf: async (connection, key) => String(await connection.ask('TYPE', key)),
  expiryOf: async (connection, key) => Number(await connection.ask('PEXPIRETIME', key)),
  toleranceMs: 0,
  scan: { prefix: '', end: '0' },
};

/** Redis before 7.0 lacks PEXPIRETIME, so the expiry is derived from PTTL. */
const olderRedis: Dialect = {
  ...redis,
  expiryOf: async (connection, key) => momentOf(Number(await connection.ask('PTTL', key)), 1),
  toleranceMs: roughMs,
};

interface LedisType {
  /** The type's name in the XSCAN command. */
  readonly name: string;
  readonly exists: string;
  /** The command that returns the remaining time to live in seconds. */
  readonly ttl: string;
}

/** LedisDB has a separate keyspace, with separate commands, for each type. */
const ledisTypes: Readonly<Record<ValueType, LedisType>> = {
  string: { name: 'KV', exists: 'EXISTS', ttl: 'TTL' },
  list: { name: 'LIST', exists: 'LKEYEXISTS', ttl: 'LTTL' },
  hash: { name: 'HASH', exists: 'HKEYEXISTS', ttl: 'HTTL' },
  set: { name: 'SET', exists: 'SKEYEXISTS', ttl: 'STTL' },
  zset: { name: 'ZSET', exists: 'ZKEYEXISTS', ttl: 'ZTTL' },
};

const ledis: Dialect = {
  async *keys(connection, pattern) {
    if (pattern !== undefined)
      throw new Error('LedisDB does not support Redis glob patterns: omit --match');
    for (const { name } of Object.values(ledisTypes))
      yield* pagesOf((cursor) => connection.ask('XSCAN', name, cursor, 'COUNT', pageLength), '');
  },
  typeOf: async (connection, key) => {
    const types = Object.entries(ledisTypes);
    const counts = await Promise.all(types.map(([, { exists }]) => connection.ask(exists, key)));
    const found = types.filter((_, at) => Number(counts[at]) > 0).map(([type]) => type);
    return found.join(' and ') || 'none';
  },
  expiryOf: async (connection, key, type) =>
    momentOf(Number(await connection.ask(ledisTypes[type].ttl, key)), 1000),
  toleranceMs: roughMs,
  scan: { prefix: 'X', end: '' },
};

export function dialectOf({ info }: Connection): Dialect {
  const [, version] = /^redis_version:(\d+)/m.exec(info) ?? [];
  if (version === undefined) return ledis;
  return Number(version) < 7 ? olderRedis : redis;
}
