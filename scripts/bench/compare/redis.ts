/**
 * `npm run bench -- --vs redis` runs redis-benchmark in alternating rounds against redis-server,
 * three Quorate nodes, and LedisDB if `--ledis` gives its path.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { printTable } from '../../../src/cli/output.js';
import { median } from '../median.js';
import { requirePrograms } from '../required-programs.js';
import { readCpuSeconds } from '../process-figures.js';
import type { ComparisonOptions } from './rounds.js';
import { startLedis, startRedis } from '../stores/redis-server.js';
import {
  clearCollections,
  runRedisBenchmark,
  type RedisStats,
  type RedisTest,
  type RespServer,
} from '../load/redis-benchmark.js';
import { warmUpSeconds } from '../warm-up.js';

export interface RedisComparisonOptions extends ComparisonOptions {
  /** Path of ledis-server, or undefined to leave LedisDB out. */
  readonly ledis: string | undefined;
}

interface ComparedServer {
  readonly name: string;
  /** Starts the server in a directory reserved for it. */
  readonly start: (directory: string) => Promise<RespServer>;
}

interface RedisCase extends RedisTest {
  /** The target throughput as a fraction of Redis' rate, if this case has one. */
  readonly bar: number | undefined;
}

/**
 * The number of requests per test, and the number of distinct keys (or of elements, if a test uses
 * a single collection).
 */
const [calls, names] = [50_000, 100_000];

/**
 * Target throughput for each command as a fraction of Redis' throughput, with one value per entry
 * of `pipelineDepths`.
 */
const targetRatios: Readonly<Record<string, readonly number[]>> = {
  set: [0.3, 0.12],
  get: [0.6, 0.2],
};
/**
 * Approximate duration of a case that has a throughput target. With a fixed request count, Redis
 * would finish too quickly to measure.
 */
const targetRunSeconds = 3;
const redisBenchmarkTests = [
  ...['set', 'get', 'incr', 'lpush', 'rpop', 'sadd', 'hset', 'zadd', 'mset'].map((name) => ({
    name,
    command: name,
    calls,
    names,
  })),
  { name: 'lrange_100', command: 'lrange', calls: calls / 10, names },
];
const pipelineDepths = [1, 16];
/** Warm-up load, which creates most keys and lets V8 compile the hot code. */
const warmUpTests = ['set', 'get'].flatMap((name) =>
  pipelineDepths.map((depth) => ({
    name,
    command: name,
    calls: depth === 1 ? calls / 2 : 2 * calls,
    names,
    depth,
  })),
);

async function startQuorate(directory: string): Promise<RespServer> {
  const cluster = await LocalCluster.start({
    nodes: 3,
    redis: true,
    basePort: 0,
    directory,
    flags: { 'log-level': 'warn' },
  });
  const leader = cluster.node((await cluster.leader(1)) ?? 1);
  const metrics = async (): Promise<string> =>
    (await fetch(`http://${leader.httpAddress}/metrics`)).text();
  return {
    // Use the port for non-cluster Redis clients, because it accepts an MSET whose keys are in
    // several slots.
    port: Number(leader.redisPlainAddress?.split(':').at(-1)),
    cpuSeconds: () =>
      cluster.nodes.reduce((sum, { node }) => sum + readCpuSeconds(cluster.pid(node)), 0),
    readCommandCount: async (command) => {
      const series = `quorate_redis_commands_total{command="${command}",error=""}`;
      const line = (await metrics()).split('\n').find((each) => each.startsWith(series));
      return Number(line?.split(' ').at(-1) ?? 0);
    },
    stop: () => cluster.stop(),
  };
}

/** Runs one round against one server, and returns the results of each case. */
async function runRound(
  { start }: ComparedServer,
  cases: readonly RedisCase[],
  scale: number,
): Promise<readonly RedisStats[]> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-race-'));
  try {
    const server = await start(directory);
    const drive = (test: RedisTest): Promise<RedisStats> =>
      runRedisBenchmark(server, { ...test, calls: Math.round(test.calls * Math.min(1, scale)) });
    /** Runs a warm-up load and returns its final rate. */
    const warmUp = async (load: readonly RedisTest[]): Promise<number> => {
      const warmAtMs = performance.now() + warmUpSeconds * 1000;
      let rate = 0;
      while (performance.now() < warmAtMs)
        for (const test of load) rate = (await drive(test)).perSecond;
      return rate;
    };
    try {
      await warmUp(warmUpTests);
      const figures: RedisStats[] = [];
      for (const test of cases) {
        // Clear the collections before each new command, except before RPOP, which consumes the
        // list that LPUSH built.
        if (test.depth === pipelineDepths[0] && test.name !== 'rpop')
          await clearCollections(server);
        // Only cases with a throughput target (SET and GET) get their own warm-up. Warming up the
        // other commands would enlarge their collections.
        if (test.bar === undefined) figures.push(await drive(test));
        else {
          const calls = Math.ceil(targetRunSeconds * (await warmUp([test])));
          figures.push(await runRedisBenchmark(server, { ...test, calls }));
        }
      }
      return figures;
    } finally {
      await server.stop();
    }
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

export async function compareWithRedis(options: RedisComparisonOptions): Promise<void> {
  const { turns, scale, only, ledis } = options;
  requirePrograms({
    'redis-server': 'redis-server',
    'redis-benchmark': 'redis-tools',
    'redis-cli': 'redis-tools',
  });
  const racers: readonly ComparedServer[] = [
    { name: 'Redis', start: startRedis },
    ...(ledis === undefined
      ? []
      : [{ name: 'LedisDB', start: (directory: string) => startLedis(ledis, directory) }]),
    { name: 'Quorate', start: startQuorate },
  ];
  const cases = redisBenchmarkTests
    .filter(({ name }) => only === undefined || name.includes(only))
    .flatMap((test) =>
      pipelineDepths.map((depth, at): RedisCase => ({
        ...test,
        depth,
        bar: targetRatios[test.name]?.[at],
      })),
    );
  const figures = racers.map((): (readonly RedisStats[])[] => []);
  for (let turn = 0; turn < turns; turn++)
    for (const [n, racer] of racers.entries()) {
      process.stderr.write(`turn ${turn + 1} of ${turns}: ${racer.name}\n`);
      figures[n]?.push(await runRound(racer, cases, scale));
    }
  const titles = racers.map(({ name }) => name);
  console.log(
    `Three replicas of Quorate on shared cores stand against one process of ${titles.slice(0, -1).join(' and of ')} ` +
      'without any.\n',
  );
  printTable(
    [
      'command',
      'in flight',
      ...titles.map((title) => `${title} /s`),
      'ratio',
      'bar',
      'CPU us/call',
    ],
    cases.map((each, at) =>
      formatRow(
        each,
        figures.map((all) => all.flatMap((turn) => turn[at] ?? [])),
      ),
    ),
  );
}

/**
 * Formats one result row. `figures` has all rounds for each server, with Redis first and Quorate
 * last.
 */
function formatRow(
  { name, depth, bar }: RedisCase,
  figures: readonly (readonly RedisStats[])[],
): string[] {
  const rates = figures.map((all) => median(all.map(({ perSecond }) => perSecond)));
  const ratio = (rates.at(-1) ?? NaN) / (rates[0] ?? NaN);
  return [
    name.toUpperCase(),
    String(depth),
    ...rates.map((rate) => Math.round(rate).toLocaleString('en')),
    ratio.toFixed(2),
    bar === undefined ? '' : `${bar} ${ratio >= bar ? 'met' : 'missed'}`,
    figures.map((all) => median(all.map(({ cpuUs }) => cpuUs)).toFixed(0)).join(', '),
  ];
}
