/**
 * `npm run bench -- --vs redis` runs redis-benchmark in alternating rounds against redis-server, Kvrocks
 * and three Quorate nodes. `--vs COMMIT` runs
 * the main table against another build of Quorate.
 */
import type { CommitBuild } from '../../../jepsen/build-commit.js';
import { deriveValue } from '../load/key-space.js';
import type { LoadStats } from '../load/load-stats.js';
import {
  formatKeyNumber,
  keyDigits,
  runRedisBenchmark,
  type RedisTest,
  type RespServer,
} from '../load/redis-benchmark.js';
import { setKeys, withRedisClient } from '../load/redis-keys.js';
import { isInstalled, printVersion, requirePrograms } from '../required-programs.js';
import { startKvrocks, startQuorateRedis, startRedis } from '../stores/redis-server.js';
import { buildApplicationLoads } from './application-loads.js';
import {
  runByDuration,
  scaleKeyCount,
  type ComparisonOptions,
  type Target,
  type Workload,
} from './rounds.js';
import { requireParity, runComparison, type ComparisonTable } from './tables.js';

const redisToolPackages = { 'redis-benchmark': 'redis-tools', 'redis-cli': 'redis-tools' };
const pipelineDepths = [1, 16];
/** Number of requests in a workload's first run, whose rate is not yet known. */
const firstCallCount = 4000;

/** The targets against Redis, by case name. */
const targets: Readonly<Record<string, Target>> = {
  'plain: SET': { figure: 'rate', required: 0.2, goal: 0.3 },
  'plain: SET -P 16': { figure: 'rate', required: 0.1, goal: 0.2 },
};

const formatCaseName = (table: string, test: string, depth: number): string =>
  `${table}: ${test.toUpperCase()}${depth === 1 ? '' : ` -P ${depth}`}`;

/**
 * Returns what redis-benchmark puts before the random number in its keys. In cluster mode that
 * includes a hash tag, whose choice depends on its version, so this runs it until no new tag appears.
 */
async function discoverKeyPrefixes(server: RespServer): Promise<readonly string[]> {
  let keys: readonly string[] = [];
  for (let calls = firstCallCount, known = -1; keys.length > known; calls *= 2) {
    known = keys.length;
    const test = { name: 'set', calls, keyRange: 1, depth: 1, prefersCluster: true };
    await runRedisBenchmark(server, test);
    keys = await withRedisClient(server.port, (client) => client.keys('key:*'));
  }
  console.log(`In cluster mode, redis-benchmark uses ${keys.length} hash slots.`);
  return keys.map((key) => key.slice(0, -keyDigits));
}

/** Builds a table of SET and GET. Every key that they can pick exists, so no GET misses. */
function buildStringTable(
  label: string,
  { title, shards, keyCount }: { title: string; shards: number; keyCount: number },
): ComparisonTable<RespServer> {
  const prefersCluster = label === 'cluster';
  const keyRanges = new WeakMap<RespServer, number>();
  const runTest = (
    server: RespServer,
    test: Pick<RedisTest, 'name' | 'calls' | 'depth'>,
  ): Promise<LoadStats> =>
    runRedisBenchmark(server, { ...test, prefersCluster, keyRange: keyRanges.get(server) ?? 1 });
  return {
    title: `${keyCount.toLocaleString('en')} keys, ${title}`,
    shards,
    prepare: async (server) => {
      const hasTags = prefersCluster && server.clusterPort !== undefined;
      const prefixes = hasTags ? await discoverKeyPrefixes(server) : ['key:'];
      const keyRange = Math.ceil(keyCount / prefixes.length);
      keyRanges.set(server, keyRange);
      await setKeys(server.port, keyRange * prefixes.length, (n) => {
        const digits = formatKeyNumber(Math.floor(n / prefixes.length));
        return [`${prefixes[n % prefixes.length]}${digits}`, deriveValue(n)];
      });
      await runTest(server, { name: 'set', calls: firstCallCount, depth: 1 });
      await verifyKeyCount(server, keyRange * prefixes.length);
    },
    workloads: ['set', 'get'].flatMap((test) =>
      pipelineDepths.map((depth): Workload<RespServer> => {
        const name = formatCaseName(label, test, depth);
        return {
          name,
          target: targets[name],
          codePath: test,
          run: runByDuration(firstCallCount, (server, calls) =>
            runTest(server, { name: test, calls, depth }),
          ),
        };
      }),
    ),
  };
}

/** redis-benchmark does not check replies. If its SETs add no key, then its GETs find theirs. */
async function verifyKeyCount(server: RespServer, loaded: number): Promise<void> {
  if (server.lacksKeyCount === true) return;
  const stored = await withRedisClient(server.port, (client) => client.dbsize());
  if (stored !== loaded)
    throw new Error(`${loaded} keys were loaded, but after redis-benchmark there are ${stored}`);
}

function buildMainTable(label: string, keyCount: number): ComparisonTable<RespServer> {
  const table = buildStringTable(label, {
    title: '4 shards, plain port of one node',
    shards: 4,
    keyCount,
  });
  return { ...table, workloads: [...table.workloads, ...buildApplicationLoads(label, keyCount)] };
}

export async function compareWithRedis(options: ComparisonOptions): Promise<void> {
  requirePrograms({ 'redis-server': 'redis-server', ...redisToolPackages });
  const keyCount = scaleKeyCount(options);
  const measured = { name: 'Quorate', start: startQuorateRedis };
  const secondBase = isInstalled('kvrocks') ? { name: 'Kvrocks', start: startKvrocks } : undefined;
  const tables = [
    { ...buildMainTable('plain', keyCount), secondBase },
    buildStringTable('cluster', { title: '4 shards, cluster port', shards: 4, keyCount }),
  ];
  console.log('Three replicas of Quorate on shared cores are compared with one process.');
  printVersion('redis-server');
  if (secondBase === undefined)
    console.log(
      'Kvrocks is left out, because kvrocks is not on the PATH. conda-forge has a package.',
    );
  else printVersion('kvrocks');
  await runComparison(
    { base: { name: 'Redis', start: (directory) => startRedis(directory) }, measured, tables },
    options,
  );
}

/** Compares the Redis commands of this build with those of a commit. The case names start with `redis`. */
export function compareRedisWithCommit(
  name: string,
  { server }: CommitBuild,
  options: ComparisonOptions,
): Promise<void> {
  requirePrograms(redisToolPackages);
  const base = {
    name,
    start: (directory: string, shards: number): Promise<RespServer> =>
      startQuorateRedis(directory, shards, { program: server }),
  };
  const measured = { name: 'this build', start: startQuorateRedis };
  const tables = [requireParity(buildMainTable('redis plain', scaleKeyCount(options)))];
  return runComparison<RespServer>({ base, measured, tables }, options);
}
