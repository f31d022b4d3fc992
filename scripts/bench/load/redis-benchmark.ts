/**
 * Runs redis-benchmark against a Redis-compatible server, and checks the result against the
 * server's command counters.
 */
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

const execFileAsync = promisify(execFile);
const benchmarkTimeoutMs = 300_000;

export interface RespServer {
  readonly port: number;
  /** Returns the total CPU seconds of the server's processes. */
  cpuSeconds(): number;
  /**
   * Returns how often the server has executed the command, or undefined if it keeps no such
   * counter.
   */
  readCommandCount(command: string): Promise<number | undefined>;
  stop(): Promise<void>;
}

export interface RedisTest {
  /** The test's name in redis-benchmark. */
  readonly name: string;
  /** The Redis command that the test sends. */
  readonly command: string;
  /** Total number of requests to send. */
  readonly calls: number;
  /** Number of keys, or of elements in the one collection that the test uses. */
  readonly names: number;
  /** Pipeline depth: the number of requests in flight on each connection. */
  readonly depth: number;
}

export interface RedisStats {
  /** Throughput in requests per second. */
  readonly perSecond: number;
  /** Server CPU time per request, in microseconds. */
  readonly cpuUs: number;
}

export const redisConnections = 50;
export const redisValueBytes = 256;

/** Deletes the collections that redis-benchmark created. */
export async function clearCollections({ port }: RespServer): Promise<void> {
  await execFileAsync('redis-cli', [
    '-p',
    String(port),
    'del',
    'mylist',
    'myset',
    'myhash',
    'myzset',
  ]);
}

/** Runs one test. Rejects if the server counted fewer commands than the clients sent. */
export async function runRedisBenchmark(
  server: RespServer,
  { name, command, calls, names, depth }: RedisTest,
): Promise<RedisStats> {
  const [before, cpuBefore] = [await server.readCommandCount(command), server.cpuSeconds()];
  const { stdout } = await execFileAsync(
    'redis-benchmark',
    [
      '-p',
      String(server.port),
      '-t',
      name,
      '-n',
      String(calls),
      '-r',
      String(names),
      '--csv',
      '-c',
      String(redisConnections),
      '-P',
      String(depth),
      '-d',
      String(redisValueBytes),
    ],
    { timeout: benchmarkTimeoutMs },
  );
  const cpuUs = ((server.cpuSeconds() - cpuBefore) * 1e6) / calls;
  const done =
    before === undefined ? calls : ((await server.readCommandCount(command)) ?? 0) - before;
  if (done < calls) throw new Error(`the server counted ${done} of ${calls} ${command}`);
  // The CSV columns are "test", "rps", "avg" and so on.
  const line = stdout.split('\n').find((each) => each.startsWith(`"${name.toUpperCase()}`));
  const perSecond = Number(line?.split('","')[1]?.replaceAll('"', ''));
  if (!(perSecond > 0)) throw new Error(`redis-benchmark printed no rate of ${name}: ${stdout}`);
  return { perSecond, cpuUs };
}
