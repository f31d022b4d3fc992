/**
 * `npm run bench -- --vs database` measures the cost of a numbered database. It runs the same load
 * in database 1, and in database 0 with a hash tag that gives the same stored keys.
 */
import { getDatabasePrefix } from '../../../src/slots/databases.js';
import { valueBytes } from '../load/key-space.js';
import { runRedisBenchmark, type RespServer } from '../load/redis-benchmark.js';
import { requirePrograms } from '../required-programs.js';
import { startQuorateRedis } from '../stores/redis-server.js';
import { runByDuration, type ComparisonOptions, type Workload } from './rounds.js';
import { requireParity, runComparison } from './tables.js';

const database = 1;
const firstCallCount = 4000;
const keyRange = 1000;
const value = 'v'.repeat(valueBytes);
/** The arguments after the key. SET comes first, so that GET finds its keys. */
const argsByCommand = { set: [value], get: [], hset: ['field', value] } as const;

function buildWorkload(name: string, rest: readonly string[], depth: number): Workload<RespServer> {
  return {
    name: `${name.toUpperCase()}${depth === 1 ? '' : ` -P ${depth}`}`,
    codePath: name,
    run: runByDuration(firstCallCount, (server: RespServer, calls) => {
      const tag = server.database === undefined ? getDatabasePrefix(database).toString() : '';
      const args = [`${tag}${name === 'hset' ? 'hash' : 'key'}:__rand_int__`, ...rest];
      return runRedisBenchmark(server, {
        name,
        args,
        calls,
        keyRange,
        depth,
        prefersCluster: false,
      });
    }),
  };
}

export async function compareDatabases(options: ComparisonOptions): Promise<void> {
  requirePrograms({ 'redis-benchmark': 'redis-tools' });
  const workloads = Object.entries(argsByCommand).flatMap(([name, rest]) =>
    [1, 16].map((depth) => buildWorkload(name, rest, depth)),
  );
  const start: typeof startQuorateRedis = async (...args) =>
    Object.assign(await startQuorateRedis(...args), { database });
  await runComparison(
    {
      base: { name: 'database 0', start: startQuorateRedis },
      measured: { name: `database ${database}`, start },
      tables: [requireParity({ title: 'one slot, plain port of one node', shards: 1, workloads })],
    },
    options,
  );
}
