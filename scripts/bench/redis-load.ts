/** Load of redis-benchmark on a server that speaks the Redis protocol, and how much of it that server has counted. */
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

const run = promisify(execFile);
const runMsMax = 300_000;

export interface RespServer {
  readonly port: number;
  /** Seconds of CPU time of all its processes. */
  cpuSeconds(): number;
  /** How many commands of this name it has carried out; undefined: it does not count them. */
  counted(command: string): Promise<number | undefined>;
  stop(): Promise<void>;
}

export interface RedisTest {
  /** As redis-benchmark calls it. */
  readonly name: string;
  /** The command that it sends. */
  readonly command: string;
  readonly calls: number;
  /** Number of keys, or of elements in the one collection that the test uses. */
  readonly names: number;
  /** In flight on each connection. */
  readonly depth: number;
}

export interface RedisFigures {
  readonly perSecond: number;
  readonly cpuUs: number;
}

export const redisConnections = 50;
export const redisValueBytes = 256;

/** Deletes the collections that redis-benchmark has made. */
export async function clearCollections({ port }: RespServer): Promise<void> {
  await run('redis-cli', ['-p', String(port), 'del', 'mylist', 'myset', 'myhash', 'myzset']);
}

/** Rejects when the server has counted fewer commands than the clients have sent. */
export async function driveRedis(
  server: RespServer,
  { name, command, calls, names, depth }: RedisTest,
): Promise<RedisFigures> {
  const [before, cpuBefore] = [await server.counted(command), server.cpuSeconds()];
  const { stdout } = await run(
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
    { timeout: runMsMax },
  );
  const cpuUs = ((server.cpuSeconds() - cpuBefore) * 1e6) / calls;
  const done = before === undefined ? calls : ((await server.counted(command)) ?? 0) - before;
  if (done < calls) throw new Error(`the server counted ${done} of ${calls} ${command}`);
  // "test","rps","avg", ...
  const line = stdout.split('\n').find((each) => each.startsWith(`"${name.toUpperCase()}`));
  const perSecond = Number(line?.split('","')[1]?.replaceAll('"', ''));
  if (!(perSecond > 0)) throw new Error(`redis-benchmark printed no rate of ${name}: ${stdout}`);
  return { perSecond, cpuUs };
}
