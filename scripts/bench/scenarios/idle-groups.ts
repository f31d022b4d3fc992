/**
 * Measures the cost of idle Raft groups: the time from `cluster init` until they serve, and the CPU
 * time and memory of each of three nodes once all groups have stopped sending heartbeats. It also
 * runs standalone:
 *
 * `node dist/scripts/bench/scenarios/idle-groups.js --groups 1000 --seconds 30`
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Command } from 'commander';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { readCpuSeconds, readRssMiB } from '../process-figures.js';

export interface IdleOptions {
  /** Number of shards (Raft groups), each replicated on all three nodes. */
  readonly groups: number;
  /** Duration of the CPU measurement. */
  readonly seconds: number;
  /** Extra Node.js flags for the server processes, such as --cpu-prof. */
  readonly execArguments?: readonly string[];
}

/**
 * Time for all idle groups to stop sending heartbeats after their last log entry, with a margin.
 */
const quiescenceWaitMs = 12_000;
const clusterStartTimeoutMs = 180_000;

const readCpuSecondsPerNode = (cluster: LocalCluster): readonly number[] =>
  cluster.nodes.map(({ node }) => readCpuSeconds(cluster.pid(node)));

/** Runs the idle-group benchmark and prints the results. */
export async function measureIdleGroups({
  groups,
  seconds,
  execArguments,
}: IdleOptions): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-idle-'));
  const started = performance.now();
  const cluster = await LocalCluster.start({
    nodes: 3,
    shards: groups,
    directory,
    basePort: 0,
    startMsMax: clusterStartTimeoutMs,
    flags: { 'log-level': 'warn' },
    ...(execArguments === undefined ? {} : { execArguments }),
  });
  try {
    const startMs = performance.now() - started;
    const born = readCpuSecondsPerNode(cluster);
    console.log(
      `${groups} groups on 3 nodes: start until all serve ${(startMs / 1000).toFixed(1)} s, ` +
        `CPU ${born.map((used) => used.toFixed(1)).join(' + ')} s`,
    );
    await sleep(quiescenceWaitMs);
    const before = readCpuSecondsPerNode(cluster);
    await sleep(seconds * 1000);
    const shares = readCpuSecondsPerNode(cluster).map(
      (used, n) => ((used - (before[n] ?? 0)) / seconds) * 100,
    );
    const memory = cluster.nodes.map(({ node }) => readRssMiB(cluster.pid(node)).toFixed(0));
    console.log(
      `${groups} idle groups on each of 3 nodes, ${seconds} s: ` +
        `${shares.map((share) => share.toFixed(2)).join(' + ')} % of a core, ${memory.join(' + ')} MiB`,
    );
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

if (import.meta.filename === process.argv[1]) {
  const flags = new Command('idle-groups')
    .option('--groups <n>', 'number of shards, each with a replica on each of three nodes', '1000')
    .option('--seconds <n>', 'duration of the measurement', '30')
    .option('--profile <directory>', 'directory for CPU profiles of the nodes')
    .parse()
    .opts<Record<string, string>>();
  await measureIdleGroups({
    groups: Number(flags['groups']),
    seconds: Number(flags['seconds']),
    ...(flags['profile'] === undefined
      ? {}
      : { execArguments: ['--cpu-prof', `--cpu-prof-dir=${flags['profile']}`] }),
  });
}
