/** The loads that applications send besides plain SET and GET: keys with a TTL, MSET and HSET. */
import { valueBytes } from '../load/key-space.js';
import { formatKeyNumber, runRedisBenchmark, type RespServer } from '../load/redis-benchmark.js';
import { setKeys } from '../load/redis-keys.js';
import { runByDuration, type Workload } from './rounds.js';

const firstCallCount = 4000;
const cacheKeysMax = 20_000;
/** No key expires during a run, so every GET finds its key. */
const ttlSeconds = 86_400;
const value = 'v'.repeat(valueBytes);

/** The server must have `keyCount` keys without a TTL, under redis-benchmark's usual names. */
export function buildApplicationLoads(
  label: string,
  keyCount: number,
): readonly Workload<RespServer>[] {
  const keyRange = Math.min(keyCount, cacheKeysMax);
  const loadedServers = new WeakSet<RespServer>();
  const loadKeysOnce = async (server: RespServer): Promise<void> => {
    if (loadedServers.has(server)) return;
    loadedServers.add(server);
    const buildPair = (n: number): [string, Buffer] => [
      `ttl:${formatKeyNumber(n)}`,
      Buffer.from(value),
    ];
    await setKeys(server.port, keyRange, buildPair, ttlSeconds);
  };
  const buildLoad = (name: string, ...args: readonly string[]): Workload<RespServer> => ({
    name,
    codePath: name,
    run: runByDuration(firstCallCount, (server, calls) =>
      runRedisBenchmark(server, { name, args, calls, keyRange, depth: 1, prefersCluster: false }),
    ),
  });
  return [
    {
      ...buildLoad('set', 'ttl:__rand_int__', value, 'EX', String(ttlSeconds)),
      name: `${label}: SET with TTL`,
      codePath: 'set with TTL',
      reset: loadKeysOnce,
      baseline: buildLoad('set', 'key:__rand_int__', value),
    },
    {
      ...buildLoad('get', 'ttl:__rand_int__'),
      name: `${label}: GET with TTL`,
      codePath: 'get with TTL',
      reset: loadKeysOnce,
      baseline: buildLoad('get', 'key:__rand_int__'),
    },
    {
      ...buildLoad('mset', ...Array.from({ length: 10 }, () => ['key:__rand_int__', value]).flat()),
      name: `${label}: MSET of 10 keys`,
    },
    {
      ...buildLoad('hset', 'hash:__rand_int__', 'field', '__rand_int__'),
      name: `${label}: HSET of random keys`,
      baseline: buildLoad('set', 'key:__rand_int__', value),
    },
  ];
}
