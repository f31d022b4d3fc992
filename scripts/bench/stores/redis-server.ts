/**
 * Starts Redis-compatible servers for comparison. Apart from Quorate, each is one unreplicated
 * process that syncs every write before it replies.
 */
import { execFile, spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import type { LocalCluster, LocalClusterOptions } from '../../../src/testing/local-cluster.js';
import { freePortBlock, parsePort } from '../../../src/testing/ports.js';
import { readWorkCounts, sumMetric } from '../node-metrics.js';
import type { RespServer } from '../load/redis-benchmark.js';
import { startProbedCluster, type ProbedCluster } from './quorate-cluster.js';

const execFileAsync = promisify(execFile);
const startTimeoutMs = 10_000;
const pollIntervalMs = 50;

export interface QuorateRespServer extends RespServer {
  readonly cluster: LocalCluster;
}

/** Starts three Quorate nodes. Clients connect to the node that leads the first shard. */
export async function startQuorateRedis(
  directory: string,
  shards: number,
  options: Pick<LocalClusterOptions, 'program' | 'flags' | 'environment'> = {},
): Promise<QuorateRespServer> {
  return describeRespServer(
    await startProbedCluster(directory, { shards, redis: true, ...options }),
  );
}

export async function describeRespServer({
  cluster,
  system,
}: ProbedCluster): Promise<QuorateRespServer> {
  const leader = (await cluster.leader(1)) ?? 1;
  const { redisAddress = '', redisPlainAddress = '' } = cluster.node(leader);
  return {
    ...system,
    cluster,
    port: parsePort(redisPlainAddress),
    clusterPort: parsePort(redisAddress),
    readWorkCounts: () => readWorkCounts(cluster),
    readCommandCount: (command) =>
      sumMetric(cluster, `quorate_redis_commands_total{command="${command}",error=""}`),
  };
}

/** Starts Debian's redis-server. `flags` override its options. */
export async function startRedis(
  directory: string,
  flags: readonly string[] = [],
): Promise<RespServer> {
  const port = await freePortBlock([0]);
  return RespServerProcess.start(port, 'redis-server', [
    '--port',
    String(port),
    '--bind',
    '127.0.0.1',
    '--dir',
    directory,
    '--save',
    '',
    '--appendonly',
    'yes',
    '--appendfsync',
    'always',
    '--loglevel',
    'warning',
    ...flags,
  ]);
}

/** Starts the kvrocks on the PATH. */
export async function startKvrocks(directory: string): Promise<RespServer> {
  const port = await freePortBlock([0]);
  const options = { port, bind: '127.0.0.1', dir: directory, 'rocksdb.write_options.sync': 'yes' };
  const flags = Object.entries(options).flatMap(([name, value]) => [`--${name}`, String(value)]);
  return Object.assign(await RespServerProcess.start(port, 'kvrocks', flags), {
    lacksKeyCount: true,
  });
}

class RespServerProcess implements RespServer {
  readonly startsWarm = true;
  readonly port: number;
  readonly pids: readonly number[];
  private readonly child: ChildProcess;

  private constructor(port: number, child: ChildProcess) {
    this.port = port;
    this.pids = [child.pid ?? 0];
    this.child = child;
  }

  static async start(
    port: number,
    program: string,
    words: readonly string[],
  ): Promise<RespServerProcess> {
    const child = spawn(program, words, { stdio: 'ignore' });
    // This rejects if the executable does not exist.
    await once(child, 'spawn');
    const server = new RespServerProcess(port, child);
    const deadline = performance.now() + startTimeoutMs;
    while (!(await server.respondsToPing())) {
      if (performance.now() > deadline || child.exitCode !== null) {
        await server.stop();
        throw new Error(`${program} does not answer on port ${port}`);
      }
      await sleep(pollIntervalMs);
    }
    return server;
  }

  private async respondsToPing(): Promise<boolean> {
    const { stdout } = await this.runRedisCli('ping').catch(() => ({ stdout: '' }));
    return stdout.trim() === 'PONG';
  }

  private runRedisCli(...command: readonly string[]): Promise<{ readonly stdout: string }> {
    return execFileAsync('redis-cli', ['-p', String(this.port), ...command]);
  }

  async readCommandCount(command: string): Promise<number | undefined> {
    const { stdout } = await this.runRedisCli('info', 'commandstats');
    if (!stdout.includes('cmdstat_')) return undefined;
    return Number(new RegExp(`cmdstat_${command}:calls=(\\d+)`).exec(stdout)?.[1] ?? 0);
  }

  async stop(): Promise<void> {
    if (this.child.exitCode !== null) return;
    const exited = once(this.child, 'exit');
    this.child.kill('SIGKILL');
    await exited;
  }
}
