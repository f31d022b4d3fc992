/**
 * Runs redis-benchmark against a Redis-compatible server, and checks the result against the
 * server's command counters.
 */
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import type { ComparedSystem } from '../stores/compared-store.js';
import { valueBytes } from './key-space.js';
import type { LoadStats } from './load-stats.js';

const execFileAsync = promisify(execFile);
const benchmarkTimeoutMs = 300_000;
const redisConnections = 50;
/** redis-benchmark ends each key with a random number of this many digits. */
export const keyDigits = 12;

export const formatKeyNumber = (n: number): string => String(n).padStart(keyDigits, '0');

export interface RespServer extends ComparedSystem {
  /** The port for clients that do not speak the Redis Cluster protocol. */
  readonly port: number;
  /** The port for Redis Cluster clients, if the server has one. */
  readonly clusterPort?: number;
  /** True if DBSIZE is missing, or reports an earlier scan. */
  readonly lacksKeyCount?: boolean;
  /**
   * Returns how often the server has executed the command, or undefined if it keeps no such
   * counter.
   */
  readCommandCount(command: string): Promise<number | undefined>;
}

export interface RedisTest {
  /** The test's name in redis-benchmark: a command, with a suffix such as `_100` for some. */
  readonly name: string;
  /** Total number of requests to send. */
  readonly calls: number;
  /** Range of the random number in each key, or in each element if the test uses one collection. */
  readonly keyRange: number;
  /** Pipeline depth: the number of requests in flight on each connection. */
  readonly depth: number;
  /** If true, the test runs in cluster mode against a server that has a cluster port. */
  readonly prefersCluster: boolean;
  /** The arguments of the command, instead of those that redis-benchmark has built in. */
  readonly args?: readonly string[];
}

/** Runs one test. Rejects if the server counted fewer commands than the clients sent. */
export async function runRedisBenchmark(
  server: Pick<RespServer, 'port' | 'clusterPort' | 'readCommandCount'>,
  test: RedisTest,
): Promise<LoadStats> {
  const { name, keyRange, depth, prefersCluster } = test;
  const [command = ''] = name.split('_');
  const calls = Math.ceil(test.calls / depth) * depth;
  const clusterPort = prefersCluster ? server.clusterPort : undefined;
  const flags = {
    p: clusterPort ?? server.port,
    t: name,
    n: calls,
    r: keyRange,
    c: redisConnections,
    P: depth,
    d: valueBytes,
  };
  const before = await server.readCommandCount(command);
  const { stdout } = await execFileAsync(
    'redis-benchmark',
    [
      ...Object.entries(flags).flatMap(([flag, value]) => [`-${flag}`, String(value)]),
      ...(clusterPort === undefined ? [] : ['--cluster']),
      '--csv',
      ...(test.args === undefined ? [] : [command.toUpperCase(), ...test.args]),
    ],
    { timeout: benchmarkTimeoutMs },
  );
  const counted =
    before === undefined ? calls : ((await server.readCommandCount(command)) ?? 0) - before;
  if (counted < calls) throw new Error(`the server counted ${counted} of ${calls} ${command}`);
  // The CSV columns are the test, its rate, and its latency in ms: mean, min, p50, p95, p99, max.
  const line = stdout.split('\n').find((each) => each.startsWith(`"${name.toUpperCase()}`)) ?? '';
  const [, perSecond = NaN, , , p50Ms = NaN, , p99Ms = NaN] = line.split('","').map(Number);
  if (!(perSecond > 0)) throw new Error(`redis-benchmark printed no rate of ${name}: ${stdout}`);
  const seconds = calls / perSecond;
  return { operations: calls, failures: 0, seconds, p50Us: p50Ms * 1000, p99Us: p99Ms * 1000 };
}
