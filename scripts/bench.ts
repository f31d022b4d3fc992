/**
 * `npm run bench` produces the figures in docs/benchmarks.md. Three nodes and the load generator
 * share this machine, with fsync on. Each case runs `--turns` times in its own process, and the
 * median is reported.
 */
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { cpus, tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Command, InvalidArgumentError } from 'commander';
import { LocalCluster } from '../src/testing/local-cluster.js';
import { printTable } from '../src/cli/output.js';
import { QuorateClient } from '../src/client/index.js';
import { buildCommit } from '../jepsen/build-commit.js';
import { projectRoot } from './project-root.js';
import { measureBackups } from './bench/scenarios/backups.js';
import { measureCatchUp } from './bench/scenarios/catch-up.js';
import { measureLifeCycle } from './bench/autopilot/life-cycle.js';
import { measureDurability } from './bench/scenarios/durability.js';
import { measureGrowth } from './bench/scenarios/growth.js';
import { measureIdleGroups } from './bench/scenarios/idle-groups.js';
import { generateLoad } from './bench/load/load-process.js';
import { largeDataStepNames, measureLargeData } from './bench/large/bulk-steps.js';
import { measureNeighbours } from './bench/isolation/neighbours.js';
import { measureOverload } from './bench/isolation/overload.js';
import { median } from './bench/median.js';
import { measureMemory } from './bench/memory/peak-memory.js';
import { measureMigrations } from './bench/scenarios/migrations.js';
import { measureJobQueue } from './bench/compare/job-queue.js';
import { compareScripts } from './bench/compare/script-comparison.js';
import { compareDatabases } from './bench/compare/database-comparison.js';
import { compareRedisWithCommit, compareWithRedis } from './bench/compare/redis-comparison.js';
import {
  compareWithCommit,
  compareWithEtcd,
  compareHttp2Implementations,
  compareAuthorization,
  compareTls,
} from './bench/compare/grpc-comparisons.js';
import { measureReadLevels } from './bench/scenarios/read-levels.js';
import { measureScale } from './bench/scenarios/scale-cluster.js';
import { measureTopologies } from './bench/scenarios/scale-topology.js';
import { measureShardCounts } from './bench/scenarios/shard-counts.js';
import { readCpuSeconds, readRssMiB } from './bench/process-figures.js';
import { warmUpSeconds } from './bench/warm-up.js';
import type { LoadResult, LoadSpec } from './bench/load/load-generator.js';
import { tracePut } from './bench/scenarios/trace.js';
import { measureStreams } from './bench/scenarios/streams.js';
import { measureImport } from './bench/scenarios/redis-import.js';
import { measureViewers } from './bench/scenarios/viewers.js';
import { measureTransactions } from './bench/scenarios/transactions.js';
import { measureHistoryCost } from './bench/coordination/history-cost.js';
import { measureLockQueues } from './bench/coordination/lock-queues.js';
import { measureLocks } from './bench/coordination/locks.js';
import { measureQueueHead } from './bench/coordination/queue-head.js';
import { measureRanges } from './bench/coordination/ranges.js';
import { measureWatchCost } from './bench/coordination/watch-cost.js';
import { measureWatchLatency } from './bench/coordination/watch-latency.js';
import { measureLargeValues } from './bench/compare/large-values.js';

const execFileAsync = promisify(execFile);
const benchmarkShardId = 1;
/**
 * Duration of the CPU measurement of idle Raft groups. At a load of 1 % of a core, a node uses
 * about 0.3 CPU seconds in this time.
 */
const idleMeasurementSeconds = 30;
const heartbeatMeasurementSeconds = 10;
/** Size of the replica that the scale benchmark rebuilds on another node. */
const rebuiltReplicaMib = 128;
/**
 * Number of consistent cuts (point-in-time views of all shards) that the backup benchmark takes.
 */
const consistentCutCount = 50;
/** Data written to measure the copy speed of a migration. */
const migratedMib = 64;

interface BenchOptions {
  /** Duration of each measurement round. */
  readonly seconds: number;
  /** Number of rounds per case. The median is reported. */
  readonly turns: number;
  /** Number of keys loaded for the comparisons, and for the memory and restart measurements. */
  readonly keys: number;
  /** Number of times that the failover benchmark kills the leader. */
  readonly kills: number;
  /** Number of Raft groups in the idle and scale benchmarks. */
  readonly groups: number;
  /** A benchmark name, or a substring that selects load cases by name. */
  readonly only: string | undefined;
  /** Factor for the keys and durations of a comparison, or for the data size of `catch-up`. */
  readonly scale: number;
  /** Path of ledis-server, to include LedisDB in the Redis comparison. */
  readonly ledis: string | undefined;
  /** The data size of `large`. */
  readonly mib: number;
  /** The engine memory of the nodes of `large`, or undefined for the server's default. */
  readonly engineMemoryMib: number | undefined;
  /** True if `large` fills its shard by an import. */
  readonly import: boolean | undefined;
  /** The steps of `large` or the cases of `memory`, `neighbours` and `overload`, or undefined for all. */
  readonly steps: readonly string[] | undefined;
  /** True if `neighbours` and `overload` name the functions of long event-loop turns. */
  readonly profile: boolean | undefined;
  /** The store, variant or commit to compare with. */
  readonly vs: string | undefined;
}

/** Benchmarks that start their own cluster or need none. `--only` accepts these names too. */
const defaultBenchmarks: Readonly<Record<string, (options: BenchOptions) => Promise<void>>> = {
  backups: () => measureBackups(consistentCutCount),
  durability: measureDurability,
  levels: measureReadLevels,
  migrations: ({ turns }) => measureMigrations({ turns, mib: migratedMib }),
  shards: measureShardCounts,
  scale: async ({ groups }) => {
    measureTopologies();
    await measureScale({ groups, seconds: heartbeatMeasurementSeconds, mib: rebuiltReplicaMib });
  },
  growth: measureGrowth,
  idle: ({ groups }) => measureIdleGroups({ groups, seconds: idleMeasurementSeconds }),
  simulator: measureSimulator,
};

/**
 * All benchmarks that `--only` accepts. A default run measures `failover` on the cluster of its load
 * cases, and omits the others, because `trace` needs h2load and the rest take minutes.
 */
const allBenchmarks: typeof defaultBenchmarks = {
  ...defaultBenchmarks,
  trace: tracePut,
  failover: (options) => withCluster((cluster) => measureRecovery(cluster, options)),
  'catch-up': measureCatchUp,
  viewers: measureViewers,
  queue: measureJobQueue,
  sizes: measureLargeValues,
  streams: measureStreams,
  history: measureHistoryCost,
  watch: measureWatchLatency,
  watchers: measureWatchCost,
  ranges: measureRanges,
  'queue-head': measureQueueHead,
  locks: measureLocks,
  'lock-queues': measureLockQueues,
  transactions: measureTransactions,
  memory: measureMemory,
  import: measureImport,
  neighbours: measureNeighbours,
  overload: measureOverload,
  autopilot: () => Promise.resolve(measureLifeCycle()),
  large: (options) => measureLargeData({ ...options, program: undefined }),
};

/** The comparisons that `--vs` accepts, besides a commit name. */
const comparisons: Readonly<Record<string, (options: BenchOptions) => Promise<void>>> = {
  etcd: compareWithEtcd,
  redis: compareWithRedis,
  database: compareDatabases,
  lean: compareHttp2Implementations,
  tls: compareTls,
  rights: compareAuthorization,
};

interface LoadCase {
  readonly name: string;
  readonly spec: Omit<LoadSpec, 'endpoints' | 'seconds' | 'operationsMax'>;
}

const loadKeyCount = 100_000;
const loadDefaults = { keys: loadKeyCount, valueBytes: 256, batch: 1 } as const;
/** The load cases. "64 x 16" means 64 connections with 16 requests in flight on each. */
const loadCases: readonly LoadCase[] = [
  { name: 'put 1 x 1', spec: { ...loadDefaults, operation: 'put', connections: 1, streams: 1 } },
  { name: 'put 64 x 1', spec: { ...loadDefaults, operation: 'put', connections: 64, streams: 1 } },
  {
    name: 'put 64 x 16',
    spec: { ...loadDefaults, operation: 'put', connections: 64, streams: 16 },
  },
  {
    name: 'Pipeline put, 128 a batch',
    spec: { ...loadDefaults, operation: 'put', connections: 4, streams: 8, batch: 128 },
  },
  { name: 'get 1 x 1', spec: { ...loadDefaults, operation: 'get', connections: 1, streams: 1 } },
  { name: 'get 64 x 1', spec: { ...loadDefaults, operation: 'get', connections: 64, streams: 1 } },
  {
    name: 'get 64 x 16',
    spec: { ...loadDefaults, operation: 'get', connections: 64, streams: 16 },
  },
  {
    name: 'Pipeline get, 128 a batch',
    spec: { ...loadDefaults, operation: 'get', connections: 4, streams: 8, batch: 128 },
  },
];

interface RoundResult extends LoadResult {
  readonly cpuUsPerOperation: number;
}

/** Returns the total CPU seconds that the nodes have used. */
function sumCpuSeconds(cluster: LocalCluster): number {
  return cluster.nodes.reduce((sum, { node }) => sum + readCpuSeconds(cluster.pid(node)), 0);
}

async function runRound(cluster: LocalCluster, spec: LoadSpec): Promise<RoundResult> {
  const before = sumCpuSeconds(cluster);
  const result = await generateLoad(spec);
  const cpu = sumCpuSeconds(cluster) - before;
  return { ...result, cpuUsPerOperation: (cpu * 1e6) / Math.max(1, result.operations) };
}

async function measureLoadCases(cluster: LocalCluster, options: BenchOptions): Promise<void> {
  const chosen = loadCases.filter(
    ({ name }) => options.only === undefined || name.includes(options.only),
  );
  const rows: string[][] = [];
  for (const { name, spec } of chosen) {
    const turns: RoundResult[] = [];
    // Connect directly to the leader; forwarding is measured as a separate case.
    const endpoints = [cluster.node((await cluster.leader(benchmarkShardId)) ?? 1).clientAddress];
    const load = { ...spec, endpoints, operationsMax: 0 };
    // Load the keys first, because every get in a batch must return a value.
    if (spec.batch > 1)
      await generateLoad({ ...load, operation: 'put', seconds: 60, operationsMax: spec.keys });
    await generateLoad({ ...load, seconds: warmUpSeconds });
    await measureEventLoopDelay(cluster);
    for (let n = 0; n < options.turns; n++)
      turns.push(await runRound(cluster, { ...load, seconds: options.seconds }));
    const of = (read: (turn: RoundResult) => number): number => median(turns.map(read));
    rows.push([
      name,
      Math.round(of((t) => t.operations / t.seconds)).toLocaleString('en'),
      (of((t) => t.p50Us) / 1000).toFixed(2),
      (of((t) => t.p99Us) / 1000).toFixed(2),
      of((t) => t.cpuUsPerOperation).toFixed(0),
      (await measureEventLoopDelay(cluster)).toFixed(0),
    ]);
    process.stderr.write(`${name}: ${rows.at(-1)?.[1]} /s\n`);
  }
  printTable(
    ['case', 'operations/s', 'p50 ms', 'p99 ms', 'CPU us/op (3 nodes)', 'loop late p99.9 ms'],
    rows,
  );
}

/**
 * Returns the worst p99.9 event loop delay in milliseconds, over all nodes and the 10-second
 * windows of the last minute.
 */
async function measureEventLoopDelay(cluster: LocalCluster): Promise<number> {
  const delays = await Promise.all(
    cluster.nodes.map(async ({ httpAddress }) => {
      const text = await (await fetch(`http://${httpAddress}/metrics`)).text();
      const name = /^quorate_event_loop_delay_seconds\{quantile="0.999"\} (\S+)/m;
      return Number(name.exec(text)?.[1]) * 1000;
    }),
  );
  return Math.max(...delays);
}

/** Kills the leader with SIGKILL, and returns the milliseconds without a successful write. */
async function measureFailoverDowntime(cluster: LocalCluster): Promise<number> {
  const client = new QuorateClient({ endpoints: cluster.endpoints });
  const leader = (await cluster.leader(benchmarkShardId)) ?? 1;
  let last = performance.now();
  let gap = 0;
  let killed: Promise<void> | undefined;
  for (let n = 0; n < 2000; n++) {
    await client.put({ key: Buffer.from('gap'), value: Buffer.from(String(n)) });
    const now = performance.now();
    gap = Math.max(gap, now - last);
    last = now;
    if (n === 20) killed = cluster.kill(leader);
    if (killed !== undefined && gap > 100 && n > 60) break;
    await sleep(2);
  }
  await killed;
  client.close();
  cluster.startNode(leader);
  await cluster.waitUntilReady(30_000);
  return gap;
}

async function measureFailover(cluster: LocalCluster, options: BenchOptions): Promise<void> {
  const gaps: number[] = [];
  for (let n = 0; n < options.kills; n++) gaps.push(await measureFailoverDowntime(cluster));
  gaps.sort((a, b) => a - b);
  const at = (share: number): string =>
    (gaps[Math.min(gaps.length - 1, Math.floor(share * gaps.length))] ?? 0).toFixed(0);
  console.log(
    `write gap after kill -9 of the leader, ${gaps.length} kills: p50 ${median(gaps).toFixed(0)} ms, p99 ${at(0.99)} ms`,
  );
}

async function measureRestart(cluster: LocalCluster, options: BenchOptions): Promise<void> {
  const leader = (await cluster.leader(benchmarkShardId)) ?? 1;
  const spec = {
    ...loadDefaults,
    operation: 'put',
    connections: 4,
    streams: 8,
    batch: 128,
    keys: options.keys,
  } as const;
  await generateLoad({
    ...spec,
    endpoints: [cluster.node(leader).clientAddress],
    seconds: 300,
    operationsMax: options.keys,
  });
  const node = cluster.nodes.find((each) => each.node !== leader)?.node ?? 1;
  const rss = cluster.nodes.map((each) => readRssMiB(cluster.pid(each.node)));
  console.log(
    `memory with ${options.keys} keys of 256 B: ${rss.map((mib) => mib.toFixed(0)).join(' + ')} MiB`,
  );
  await cluster.kill(node);
  const started = performance.now();
  cluster.startNode(node);
  await cluster.waitFor('restarted node serves', 120_000, async () => {
    const mine = (await cluster.status(node))?.groups.find(
      (group) => group.groupId === benchmarkShardId,
    );
    return mine !== undefined && mine.leaderNode !== 0 && mine.appliedIndex >= mine.commitIndex;
  });
  console.log(
    `restart after kill -9 with ${options.keys} keys until it serves: ${((performance.now() - started) / 1000).toFixed(2)} s`,
  );
}

async function measureSimulator(): Promise<void> {
  const program = join(import.meta.dirname, `sim${extname(import.meta.filename)}`);
  const { stdout } = await execFileAsync(
    process.execPath,
    [...process.execArgv, program, '--seeds', '500', '--seed-from', '1'],
    { maxBuffer: 1 << 26 },
  );
  const rate = /seconds, ([\d,.]+) a minute/.exec(stdout)?.[1];
  console.log(
    `core simulator: ${rate ?? 'no figure'} seeds of 20 virtual seconds per minute on one core`,
  );
}

function parsePositiveNumber(text: string): number {
  if (!(Number(text) > 0)) throw new InvalidArgumentError('It must be a positive number.');
  return Number(text);
}

function parseCount(text: string): number {
  if (!/^[1-9]\d*$/.test(text)) throw new InvalidArgumentError('It must be a positive integer.');
  return Number(text);
}

function defineProgram(): Command {
  return new Command('bench')
    .option('--seconds <n>', 'duration of each round', parsePositiveNumber, 5)
    .option('--turns <n>', 'rounds of each case', parseCount, 3)
    .option(
      '--keys <n>',
      'keys for --vs, and for the figures of memory and restart',
      parseCount,
      1e6,
    )
    .option('--kills <n>', 'number of leader kills', parseCount, 20)
    .option('--groups <n>', 'idle groups on each of three nodes', parseCount, 1000)
    .option(
      '--only <text>',
      `only load cases whose name contains this (with --vs, a comma-separated list, or script or redis for a commit), or one of ${Object.keys(allBenchmarks).join(', ')}`,
    )
    .option(
      '--vs <other>',
      'compare with another store (etcd, redis), the two HTTP/2 endpoints (lean), a cluster with TLS (tls) or with rights (rights), Redis database 1 with database 0 (database), or the build of a commit',
    )
    .option(
      '--scale <share>',
      'factor for the keys, rounds and warm-up of --vs, for the entries of streams, for the sizes of history, watch, watchers, ranges, queue-head, locks, lock-queues, memory and neighbours, or for the 1 GiB of catch-up',
      parsePositiveNumber,
      1,
    )
    .option('--ledis <path>', 'ledis-server, which takes part in --vs redis')
    .option('--mib <n>', 'data size of --only large', parseCount, 1024)
    .option('--engine-memory-mib <n>', 'engine memory of the nodes of --only large', parseCount)
    .option('--profile', 'name the functions of long turns in --only neighbours or overload')
    .option('--import', 'fill the shard of --only large in slot order, which is faster than SET')
    .option(
      '--steps <list>',
      `steps of --only large, among ${largeDataStepNames.join(', ')}; or parts of the case names of --only memory, neighbours or overload`,
      (list) => list.split(','),
    );
}

async function main(): Promise<void> {
  const program: Command = defineProgram().parse();
  const options = program.opts<BenchOptions>();
  const { stdout: commit } = await execFileAsync('git', ['rev-parse', '--short', 'HEAD'], {
    cwd: projectRoot,
  });
  console.log(
    `${new Date().toISOString().slice(0, 10)}, ${cpus().length} x ${cpus()[0]?.model ?? ''}, Node ${process.version}, commit ${commit.trim()}`,
  );
  console.log(`npm run bench -- ${process.argv.slice(2).join(' ')}\n`);
  const other = options.vs;
  if (other !== undefined) {
    const compare = comparisons[other];
    if (compare !== undefined) return compare(options);
    const build = buildCommit(other);
    if (typeof build === 'string') program.error(`error: --vs: ${build}`);
    if (options.only === 'history')
      return measureHistoryCost(options, { name: other, program: build.server });
    if (options.only === 'script') return compareScripts(other, build, options);
    if (options.only?.startsWith('redis')) return compareRedisWithCommit(other, build, options);
    if (options.only !== 'large') {
      await compareWithCommit(other, build, options);
      if (options.only !== undefined) return;
      await compareRedisWithCommit(other, build, options);
      return compareScripts(other, build, options);
    }
    console.log(`Commit ${other}:`);
    await measureLargeData({ ...options, program: build.server });
    console.log('\nThis build:');
  }
  const only = options.only === undefined ? undefined : allBenchmarks[options.only];
  if (only !== undefined) return only(options);
  await withCluster(async (cluster) => {
    await measureLoadCases(cluster, options);
    if (options.only === undefined) await measureRecovery(cluster, options);
  });
  if (options.only !== undefined) return;
  for (const part of Object.values(defaultBenchmarks)) await part(options);
}

async function measureRecovery(cluster: LocalCluster, options: BenchOptions): Promise<void> {
  await measureFailover(cluster, options);
  await measureRestart(cluster, options);
}

/** Starts three nodes with one shard, prints their idle memory, and runs `measure` on them. */
async function withCluster(measure: (cluster: LocalCluster) => Promise<void>): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-bench-'));
  const cluster = await LocalCluster.start({
    nodes: 3,
    directory,
    basePort: 0,
    flags: { 'log-level': 'warn' },
  });
  try {
    console.log(
      `memory idle: ${cluster.nodes.map(({ node }) => readRssMiB(cluster.pid(node)).toFixed(0)).join(' + ')} MiB`,
    );
    await measure(cluster);
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

await main();
