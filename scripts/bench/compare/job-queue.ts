/**
 * Compares BullMQ's jobs per second on three nodes with a Redis that syncs every write. A job is
 * added, fetched, completed and removed. The servers take turns, so that both meet the same noise.
 */
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { printTable } from '../../../src/cli/output.js';
import { prepareProgram } from '../../application-programs.js';
import type { LoadStats } from '../load/load-stats.js';
import type { RespServer } from '../load/redis-benchmark.js';
import { median } from '../median.js';
import { sumCpuSeconds } from '../process-figures.js';
import { requirePrograms } from '../required-programs.js';
import { startQuorateRedis, startRedis } from '../stores/redis-server.js';
import { warmUpSeconds } from '../warm-up.js';

const execFileAsync = promisify(execFile);
const workerCount = 50;
/** A round fails if its remaining jobs take this long. */
const drainTimeoutMs = 60_000;

interface QueueOptions {
  readonly seconds: number;
  readonly turns: number;
}

interface Target extends Pick<RespServer, 'port' | 'pids'> {
  /** The ports of further nodes. The workers are then divided among all nodes. */
  readonly otherPorts?: readonly number[];
}

interface Round {
  readonly jobs: number;
  readonly jobsPerSecond: number;
  readonly cpuUsPerJob: number;
}

export async function runQueueRound(
  { port, pids, otherPorts = [] }: Target,
  duration: number,
  database = 1,
): Promise<Round> {
  const formatUrl = (each: number): string => `redis://127.0.0.1:${each}/${database}`;
  const { command, args, env } = prepareProgram(
    'queues/bullmq-rate.cjs',
    formatUrl(port),
    String(workerCount),
    String(duration),
    ...otherPorts.map(formatUrl),
  );
  const cpuBefore = sumCpuSeconds(pids);
  const { stdout } = await execFileAsync(command, args, {
    env,
    timeout: Math.ceil(duration * 1000) + drainTimeoutMs,
  });
  const { jobs, seconds } = JSON.parse(stdout) as { jobs: number; seconds: number };
  return {
    jobs,
    jobsPerSecond: jobs / seconds,
    cpuUsPerJob: ((sumCpuSeconds(pids) - cpuBefore) * 1e6) / jobs,
  };
}

/** Runs a round as the load of a comparison, in which each job counts as an operation. */
export async function runQueueLoad(
  target: Target,
  duration: number,
  database = 1,
): Promise<LoadStats> {
  const { jobs, jobsPerSecond } = await runQueueRound(target, duration, database);
  return { operations: jobs, failures: 0, seconds: jobs / jobsPerSecond, p50Us: NaN, p99Us: NaN };
}

async function compareServers(
  servers: ReadonlyMap<string, Target>,
  { seconds, turns }: QueueOptions,
): Promise<void> {
  const sides = [...servers].map(([name, server]) => ({ name, server, rounds: [] as Round[] }));
  // The first round warms up the servers, and does not count.
  for (const { server } of sides) await runQueueRound(server, warmUpSeconds);
  for (let turn = 0; turn < turns; turn++)
    for (const { server, rounds } of sides) rounds.push(await runQueueRound(server, seconds));
  const rates = sides.map(({ rounds }) => median(rounds.map((round) => round.jobsPerSecond)));
  printTable(
    [`BullMQ, ${workerCount} workers`, 'jobs/s', 'of Redis', 'server CPU us/job'],
    sides.map(({ name, rounds }, n) => [
      name,
      Math.round(rates[n] ?? NaN).toLocaleString('en'),
      ((rates[n] ?? NaN) / (rates[0] ?? NaN)).toFixed(2),
      median(rounds.map((round) => round.cpuUsPerJob)).toFixed(0),
    ]),
  );
}

export async function measureJobQueue(options: QueueOptions): Promise<void> {
  requirePrograms({ 'redis-server': 'redis-server', 'redis-cli': 'redis-tools' });
  const directory = mkdtempSync(join(tmpdir(), 'quorate-bench-'));
  const started: RespServer[] = [];
  try {
    const redis = await startRedis(directory);
    started.push(redis);
    const quorate = await startQuorateRedis(directory, 1);
    started.push(quorate);
    const targets = new Map<string, Target>([
      ['Redis, appendfsync always', redis],
      ['Quorate, at the leader', quorate],
      ['Quorate, at a follower', { port: quorate.followerPort ?? NaN, pids: quorate.pids }],
    ]);
    await compareServers(targets, options);
  } finally {
    for (const server of started) await server.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}
