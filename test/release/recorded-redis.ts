/** Writes and reads back the Redis values of every type that a recorded release contains. */
import { createHash } from 'node:crypto';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import type { LocalCluster } from '../../src/testing/local-cluster.js';

/** A key as a Redis client sees it. */
export interface RedisEntry {
  readonly key: string;
  readonly type: string;
  /** The reply to PEXPIRETIME. */
  readonly expiresAtMs: number;
  /** SHA-256 of the whole value. Sets and hashes are sorted first. */
  readonly digest: string;
}

/**
 * Element counts for both encodings: a collection of more than 128 elements has one record per
 * element.
 */
const sizes = { small: 3, large: 400 } as const;

/** The end of the names of hashes with expiring fields. Only their digests cover the fields' expiry times. */
export const expiringSuffix = '-expiring-fields';
const year2100Ms = Date.UTC(2100, 0, 1);

export const recordedDatabases: readonly number[] = [1, 15];

/** Runs a callback with an ioredis client connected to node 1's plain Redis port. */
export async function withRedis<T>(
  cluster: LocalCluster,
  use: (redis: Redis) => Promise<T>,
): Promise<T> {
  const redis = new Redis(`redis://${cluster.node(1).redisPlainAddress}`, {
    protocol: 2,
    enableReadyCheck: false,
  });
  // The port opens shortly after the cluster is ready. ioredis reconnects, and commands fail if it
  // gives up.
  redis.on('error', () => undefined);
  try {
    return await use(redis);
  } finally {
    redis.disconnect();
  }
}

/** Writes every type, small and large, with and without expiry, under keys that contain `prefix`. */
export async function writeRedisValues(redis: Redis, prefix: string): Promise<void> {
  const variants = [prefix, `${prefix}for-a-day-`, `{${prefix}}`, `${prefix}deleted-`];
  for (const variant of variants)
    for (const [size, count] of Object.entries(sizes)) {
      const keys = await writeCollections(redis, `${variant}${size}`, count);
      for (const key of keys) {
        if (variant.endsWith('for-a-day-')) await redis.expire(key, 24 * 3600);
        if (variant.endsWith('deleted-')) await redis.del(key);
      }
    }
  await redis.set(`${prefix}redis-empty`, '');
  await redis.setbit(`${prefix}bitmap`, 70_000, 1);
  await redis.incrby(`${prefix}64-bits`, '9223372036854775807');
  await redis.pfadd(`${prefix}sparse-hyperloglog`, 'a', 'b');
  await redis.pfadd(`${prefix}dense-hyperloglog`, ...Array.from({ length: 5000 }, (_, n) => n));
  await redis.geoadd(`${prefix}geo`, 11.57, 48.14, 'Munich', -70.67, -33.45, 'Santiago');
  await writeLargeStrings(redis, prefix);
  for (const [size, count] of Object.entries(sizes))
    await writeExpiringFields(redis, `${prefix}${size}${expiringSuffix}`, count);
  for (const database of recordedDatabases) {
    await redis.select(database);
    await redis.set(`${prefix}database`, database);
    await writeCollections(redis, `${prefix}large`, sizes.large);
  }
}

/** Writes a string above 1 MiB in one record, and strings in chunks, of which one has holes. */
async function writeLargeStrings(redis: Redis, prefix: string): Promise<void> {
  await redis.set(`${prefix}one-record`, 'whole '.repeat(200_000));
  for (const bit of [5, 3_000_001, 9_000_002]) await redis.setbit(`${prefix}sparse-chunks`, bit, 1);
  for (const key of [`${prefix}chunks`, `${prefix}chunks-for-a-day`]) {
    for (const word of ['one ', 'two ', 'three ']) await redis.append(key, word.repeat(12_000));
    await redis.setrange(key, 65_530, 'across two chunks');
  }
  await redis.expire(`${prefix}chunks-for-a-day`, 24 * 3600);
}

export async function writeExpiringFields(redis: Redis, key: string, count: number): Promise<void> {
  const numbered = Array.from({ length: count }, (_, n) => `field ${n}`);
  const fields = [...numbered, 'gone', 'for-a-day', 'until-2100', 'persisted'];
  await redis.hset(key, ...fields.flatMap((field) => [field, field]));
  await redis.call('HPEXPIRE', key, 1, 'FIELDS', 1, 'gone');
  await redis.call('HEXPIRE', key, 24 * 3600, 'FIELDS', 2, 'for-a-day', 'persisted');
  await redis.call('HPEXPIREAT', key, year2100Ms, 'FIELDS', 1, 'until-2100');
  await redis.call('HPERSIST', key, 'FIELDS', 1, 'persisted');
}

/** Checks the hashes with expiring fields, more than a day after they were written. */
export async function expectExpiredFields(redis: Redis): Promise<void> {
  const fields = ['gone', 'for-a-day', 'until-2100', 'persisted'];
  for (const [size, count] of Object.entries(sizes)) {
    const key = `first-${size}${expiringSuffix}`;
    const times = await redis.call('HPEXPIRETIME', key, 'FIELDS', fields.length, ...fields);
    expect([times, await redis.hlen(key)]).to.deep.equal([[-2, -2, year2100Ms, -1], count + 2]);
  }
}

export const largeCommitKeys = ['a', 'b', 'c', 'd', 'e', 'f'].map((name) => `staged-${name}`);

/** Writes sorted sets on several shards, in a transaction that is too large for one log entry. */
export async function writeLargeCommit(redis: Redis): Promise<void> {
  const members = Array.from({ length: 2000 }, (_, n) => [n, `m${n}`]).flat();
  await redis.multi(largeCommitKeys.map((key) => ['zadd', key, ...members])).exec();
}

export async function writeCollections(
  redis: Redis,
  name: string,
  count: number,
): Promise<readonly string[]> {
  const numbered = Array.from({ length: count }, (_, n) => Buffer.from(`element ${n}`));
  const members = [...numbered, Buffer.alloc(0), Buffer.from([0, 255, 13, 10])];
  const keys = [`${name}-hash`, `${name}-list`, `${name}-set`, `${name}-zset`] as const;
  const [hash, list, set, zset] = keys;
  await redis.hset(hash, ...members.flatMap((member) => [member, member]));
  await redis.hdel(hash, 'element 1');
  await redis.rpush(list, ...members);
  await redis.lpop(list);
  await redis.linsert(list, 'BEFORE', 'element 2', 'inserted');
  await redis.sadd(set, ...members);
  await redis.srem(set, 'element 1');
  await redis.zadd(zset, ...members.flatMap((member, n) => [n / 4 - 1, member]), 'inf', 'last');
  await redis.zpopmin(zset);
  await writeStream(redis, `${name}-stream`, members);
  return [...keys, `${name}-stream`];
}

/** Writes a stream with a deleted entry, and a consumer group with pending entries. */
async function writeStream(redis: Redis, key: string, values: readonly Buffer[]): Promise<void> {
  const appends = values.map((value, n) => ['xadd', key, `${n + 1}-1`, 'field', value]);
  await redis.multi(appends).exec();
  await redis.xgroup('CREATE', key, 'workers', '0');
  await redis.xreadgroup('GROUP', 'workers', 'first', 'COUNT', 3, 'STREAMS', key, '>');
  await redis.xack(key, 'workers', '1-1');
  await redis.xdel(key, '4-1');
}

async function readValue(redis: Redis, key: Buffer, type: string): Promise<readonly string[]> {
  const read = async (command: string, ...args: string[]): Promise<string[]> => {
    const reply = (await redis.callBuffer(command, key, ...args)) as Buffer | Buffer[];
    return [reply].flat().map((bytes) => bytes.toString('hex'));
  };
  if (type === 'string') return read('GET');
  if (type === 'list') return read('LRANGE', '0', '-1');
  if (type === 'set') return (await read('SMEMBERS')).sort();
  if (type === 'zset') return read('ZRANGE', '0', '-1', 'WITHSCORES');
  if (type === 'stream') {
    const entries = await redis.xrangeBuffer(key, '-', '+');
    const parts = [entries, await redis.xinfo('GROUPS', key), await redis.xpending(key, 'workers')];
    return parts.map((part) => JSON.stringify(part));
  }
  const values = await read('HVALS');
  const fields = await read('HKEYS');
  const pairs = fields.map((field, n) => `${field}=${values[n]}`);
  if (!key.toString().endsWith(expiringSuffix)) return pairs.sort();
  const names = fields.map((field) => Buffer.from(field, 'hex'));
  const times = await redis.call('HPEXPIRETIME', key, 'FIELDS', names.length, ...names);
  return pairs.map((pair, n) => `${pair}@${(times as number[])[n]}`).sort();
}

export async function readRedisEntries(redis: Redis): Promise<readonly RedisEntry[]> {
  const patterns = ['*', ...recordedDatabases.map((database) => `{redis.db${database}}*`)];
  const listings = await Promise.all(patterns.map((pattern) => redis.keysBuffer(pattern)));
  const keys = listings.flat().sort((one, other) => one.compare(other));
  return Promise.all(
    keys.map(async (key) => {
      const type = await redis.type(key);
      // No other Redis command reads a lease.
      if (type === 'lease')
        return { key: key.toString('latin1'), type, expiresAtMs: -1, digest: '' };
      const value = JSON.stringify(await readValue(redis, key, type));
      const digest = createHash('sha256').update(value).digest('base64').slice(0, 16);
      return {
        key: key.toString('latin1'),
        type,
        expiresAtMs: await redis.pexpiretime(key),
        digest,
      };
    }),
  );
}
