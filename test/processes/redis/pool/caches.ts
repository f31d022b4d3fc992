/**
 * Changes tracked keys through a pool, and checks that no client-side cache stays outdated. Redis
 * sends an invalidation before any later reply. Quorate documents a delay, so this check waits.
 */
import type { RedisClient, RedisValue } from '../../../support/redis-client.js';
import { routes, type PoolClient } from './connection-pool.js';

const isInvalidation = (value: RedisValue): value is readonly RedisValue[] =>
  Array.isArray(value) && value[0] === 'invalidate';

/** Returns true if the value invalidates the key. An invalidation without keys flushes the cache. */
const invalidates = (value: RedisValue, key: string): boolean =>
  isInvalidation(value) && (value[1] === null || [value[1]].flat().includes(key));

/** Reads a key, and returns true if a cache would then hold its old value, which is nil. */
async function cachesOldValue(cache: RedisClient, key: string): Promise<boolean> {
  const values = await cache.collect(`GET ${key}`);
  const position = values.findIndex((value) => !isInvalidation(value));
  const reply = values[position];
  if (reply !== null && reply !== 'new') throw new Error(`GET has replied ${String(reply)}`);
  // An invalidation that precedes the reply does not remove the reply from the cache.
  return reply === null && !values.slice(position).some((value) => invalidates(value, key));
}

/** Returns once every change has been invalidated, so a lost invalidation shows as a task that does not end. */
export async function checkTracking(client: PoolClient, rounds: number): Promise<void> {
  const caches = client.pool.addresses.map((address) => client.pool.openListener(address));
  for (const cache of caches) {
    const replies = await cache.askAll([
      'HELLO 3',
      `SELECT ${client.database}`,
      'CLIENT TRACKING ON',
    ]);
    if (replies.at(-1) !== 'OK') throw new Error(`tracking has not started: ${String(replies)}`);
  }
  for (let round = 0; round < rounds; round++) {
    // Each round has its own key, so that a redundant invalidation cannot hide a lost one.
    const key = `cached:${client.database}:${round}`;
    const reads = Promise.all(caches.map((cache) => cachesOldValue(cache, key)));
    // In every second round, the write races with the reads.
    if (round % 2 === 0) await reads;
    const [outdated] = await Promise.all([
      reads,
      client.send(client.pick(routes), ['SET', key, 'new']),
    ]);
    for (const cache of caches.filter((_, index) => outdated[index]))
      for (let value = await cache.reply(); !invalidates(value, key); value = await cache.reply())
        if (!isInvalidation(value)) throw new Error(`a cache has got ${String(value)}`);
  }
}
