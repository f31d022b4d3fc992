/**
 * `--only memory` prints the peak resident memory of nodes with `--memory-mib 2048`: with many
 * written shards, with a follower that falls behind, and with clients that burst or never read.
 */
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { KiB, MiB } from '../../../src/bytes.js';
import { printTable } from '../../../src/cli/output.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { takePeakRssMiB, waitUntilIdle } from '../process-figures.js';
import {
  createGreedyClients,
  largeKeys,
  largeValue,
  greedyClientsProgram,
} from './greedy-clients.js';

const memoryMib = 2048;
const timeoutMs = 120_000;

interface MemoryOptions {
  /** The duration of each case with greedy clients. */
  readonly seconds: number;
  /** The factor for the amount of data written. */
  readonly scale: number;
  /** Selects the cases whose names contain one of these texts. */
  readonly steps: readonly string[] | undefined;
}

/** Records the highest peak of the cluster's running nodes since the previous record. */
type Recorder = (name: string, cluster: LocalCluster, bystander?: string) => void;

export async function measureMemory(options: MemoryOptions): Promise<void> {
  const isChosen = (name: string): boolean =>
    options.steps?.some((step) => name.includes(step)) ?? true;
  const rows: string[][] = [];
  const record: Recorder = (name, cluster, bystander = '') => {
    cluster.assertRunning();
    const peakMib = Math.max(...listPids(cluster).map(takePeakRssMiB));
    if (peakMib > memoryMib) process.exitCode = 1;
    rows.push([name, peakMib.toFixed(0), (peakMib / memoryMib).toFixed(2), bystander]);
    process.stderr.write(`${name}: ${peakMib.toFixed(0)} MiB\n`);
  };
  for (const shards of [8, 64, 256])
    if (isChosen(`shards-${shards}`)) await measureShards(shards, options, record);
  if (isChosen('follower')) await measureFollower(options, record);
  const clients = Object.keys(createGreedyClients()).filter(isChosen);
  if (clients.length > 0) await measureClients(clients, options, record);
  if (rows.length === 0)
    throw new Error('--steps selects no case: name shards, follower, grpc or redis');
  printTable(['case', 'peak MiB', `of ${memoryMib}`, 'bystander succeeded'], rows);
}

function measureShards(shards: number, { scale }: MemoryOptions, record: Recorder): Promise<void> {
  return withCluster({ nodes: 1, shards }, async (cluster) => {
    await overwriteValues(cluster, 1600 * scale);
    record(`shards-${shards}`, cluster);
    await cluster.kill(1);
    await restartNode(cluster, 1);
    record(`shards-${shards}, restart`, cluster);
  });
}

function measureFollower({ scale }: MemoryOptions, record: Recorder): Promise<void> {
  return withCluster({ nodes: 3, shards: 64 }, async (cluster) => {
    await cluster.terminate(3);
    await overwriteValues(cluster, 800 * scale);
    record('follower down', cluster);
    await restartNode(cluster, 3);
    record('follower catches up', cluster);
  });
}

function measureClients(
  clients: readonly string[],
  { scale, seconds }: MemoryOptions,
  record: Recorder,
): Promise<void> {
  return withCluster({ nodes: 1, shards: 8 }, async (cluster) => {
    await fillCaches(cluster, Math.ceil(120_000 * scale));
    for (const key of largeKeys) await cluster.admin.put({ key, value: largeValue });
    record('full caches', cluster);
    for (const name of clients) {
      const child = fork(greedyClientsProgram, [name, JSON.stringify(cluster.node(1))]);
      await once(child, 'message', { signal: AbortSignal.timeout(timeoutMs) });
      const bystander = await runBystander(cluster, seconds);
      child.kill('SIGKILL');
      await waitUntilIdle(listPids(cluster), 5000);
      record(name, cluster, bystander);
    }
  });
}

/** Sends small puts and gets, and returns how many of them succeeded. */
async function runBystander({ admin }: LocalCluster, seconds: number): Promise<string> {
  const key = Buffer.from('bystander');
  const results: PromiseSettledResult<unknown>[] = [];
  for (const endMs = performance.now() + seconds * 1000; performance.now() < endMs;) {
    results.push(
      ...(await Promise.allSettled([admin.put({ key, value: key }), admin.get({ key })])),
    );
    await sleep(100);
  }
  return `${results.filter(({ status }) => status === 'fulfilled').length} of ${results.length}`;
}

function overwriteValues({ admin }: LocalCluster, mib: number): Promise<void> {
  const value = Buffer.alloc(100 * KiB, 'value');
  return runConcurrently((mib * MiB) / value.length, 32, (n) =>
    admin.put({ key: Buffer.from(`key${n % 4000}`), value }, { timeoutMs }),
  );
}

/** Fills the record cache and the block cache, with values that are small enough for both. */
async function fillCaches({ admin }: LocalCluster, count: number): Promise<void> {
  const value = Buffer.alloc(3000, 'value');
  const buildKey = (n: number): Buffer => Buffer.from(`small${n}`);
  await runConcurrently(count, 512, (n) => admin.put({ key: buildKey(n), value }, { timeoutMs }));
  await runConcurrently(count, 512, (n) => admin.get({ key: buildKey(n) }, { timeoutMs }));
}

async function runConcurrently(
  count: number,
  concurrency: number,
  request: (n: number) => Promise<unknown>,
): Promise<void> {
  let next = 0;
  await Promise.all(
    Array.from({ length: concurrency }, async () => {
      while (next < count) await request(next++);
    }),
  );
}

/** Starts a stopped node, and waits until it has applied what any node has committed. */
async function restartNode(cluster: LocalCluster, node: number): Promise<void> {
  cluster.startNode(node);
  await cluster.waitUntilReady(timeoutMs);
  const targets = (await cluster.statuses()).flatMap(({ groups }) => groups);
  await cluster.waitFor(`node ${node} has caught up`, timeoutMs, async () => {
    const groups = (await cluster.status(node))?.groups ?? [];
    const applied = new Map(groups.map(({ groupId, appliedIndex }) => [groupId, appliedIndex]));
    return targets.every(({ groupId, commitIndex }) => (applied.get(groupId) ?? -1) >= commitIndex);
  });
}

function listPids(cluster: LocalCluster): readonly number[] {
  return cluster.activeIds.flatMap((node) => cluster.pid(node) ?? []);
}

async function withCluster(
  size: { readonly nodes: number; readonly shards: number },
  measure: (cluster: LocalCluster) => Promise<void>,
): Promise<void> {
  const cluster = await LocalCluster.start({
    ...size,
    directory: mkdtempSync(join(tmpdir(), 'quorate-memory-')),
    isTemporary: true,
    basePort: 0,
    redis: true,
    startMsMax: timeoutMs,
    flags: { 'memory-mib': String(memoryMib), 'log-level': 'warn' },
  });
  try {
    await measure(cluster);
  } finally {
    await cluster.stop();
  }
}
