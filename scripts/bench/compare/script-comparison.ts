/** Compares the cost of a Lua script in this build with that in another commit. */
import { performance } from 'node:perf_hooks';
import type { CommitBuild } from '../../../jepsen/build-commit.js';
import type { LoadStats } from '../load/load-stats.js';
import type { RespServer } from '../load/redis-benchmark.js';
import { withRedisClient } from '../load/redis-keys.js';
import { startQuorateRedis } from '../stores/redis-server.js';
import type { ComparisonOptions } from './rounds.js';
import { runComparison } from './tables.js';

const connectionCount = 50;

/** The script works on a hash, a list, a sorted set and a counter, as those of job queues do. */
const script = `
  for _ = 1, 2 do
    local id = redis.call('incr', KEYS[1])
    redis.call('hset', KEYS[2], 'id', id, 'data', ARGV[1])
    redis.call('lpush', KEYS[3], id)
    redis.call('exists', KEYS[2])
    redis.call('rpop', KEYS[3])
    redis.call('zadd', KEYS[4], id, 'job')
    redis.call('hincrby', KEYS[2], 'attempts', 1)
    redis.call('hget', KEYS[2], 'data')
    redis.call('zrem', KEYS[4], 'job')
    redis.call('get', KEYS[1])
  end`;
const keys = ['id', 'job', 'waiting', 'active'].map((name) => `{queue}${name}`);

/** Runs the script on one slot from many connections, and checks the counter that it increments. */
async function runScripts({ port }: RespServer, seconds: number): Promise<LoadStats> {
  await withRedisClient(port, (client) => client.del(keys));
  const latenciesUs: number[] = [];
  const startMs = performance.now();
  const runConnection = (): Promise<void> =>
    withRedisClient(port, async (client) => {
      const hash = String(await client.script('LOAD', script));
      while (performance.now() < startMs + seconds * 1000) {
        const sentMs = performance.now();
        await client.evalsha(hash, keys.length, ...keys, 'x'.repeat(100));
        latenciesUs.push((performance.now() - sentMs) * 1000);
      }
    });
  await Promise.all(Array.from({ length: connectionCount }, runConnection));
  const tookSeconds = (performance.now() - startMs) / 1000;
  const operations = latenciesUs.length;
  const counted = Number(await withRedisClient(port, (client) => client.get('{queue}id'))) / 2;
  if (counted !== operations) throw new Error(`${counted} of ${operations} scripts took effect`);
  latenciesUs.sort((a, b) => a - b);
  const [p50Us = NaN, p99Us = NaN] = [0.5, 0.99].map(
    (share) => latenciesUs[Math.floor(share * operations)],
  );
  return { operations, failures: 0, seconds: tookSeconds, p50Us, p99Us };
}

export function compareScripts(
  name: string,
  { server }: CommitBuild,
  options: ComparisonOptions,
): Promise<void> {
  const workloads = [{ name: 'script with 20 calls', codePath: 'script', run: runScripts }];
  return runComparison(
    {
      base: {
        name,
        start: (directory, shards) => startQuorateRedis(directory, shards, { program: server }),
      },
      measured: { name: 'this build', start: startQuorateRedis },
      tables: [{ title: 'Lua scripts on one slot, sent to its leader', shards: 1, workloads }],
    },
    options,
  );
}
