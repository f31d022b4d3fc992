/**
 * `--only memory` prints the peak resident memory of nodes with a given `--memory-mib`: with many
 * written shards, with a follower that falls behind, with clients that burst or never read, with
 * many replies of the largest size, and with pipelines whose values turn out to be large.
 */
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { printTable } from '../../../src/cli/output.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { readRssMiB, takePeakRssMiB, waitUntilIdle } from '../process-figures.js';
import {
  createGreedyClients,
  createGrowingClients,
  createHugeReplyClients,
  hugeKeys,
  largeKeys,
  largeValue,
  greedyClientsProgram,
  tinyKeys,
  tinyValue,
} from './greedy-clients.js';

/** A case ends early once a node has this multiple of its limit, so that it does not exhaust the machine. */
const abortFactor = 1.5;
const timeoutMs = 120_000;

interface MemoryOptions {
  /** The memory limit of each node. */
  readonly memoryMib: number;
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
  const { memoryMib } = options;
  const isChosen = (name: string): boolean =>
    options.steps?.some((step) => name.includes(step)) ?? true;
  const rows: string[][] = [];
  const record: Recorder = (name, cluster, bystander = '') => {
    cluster.assertRunning();
    const peakMib = Math.max(...listPids(cluster).map(takePeakRssMiB));
    if (peakMib > memoryMib) process.exitCode = 1;
    rows.push([name, peakMib.toFixed(0), (peakMib / memoryMib).toFixed(2), bystander]);
    process.stderr.write(`${name}: ${peakMib.toFixed(0)} MiB ${bystander}\n`);
  };
  for (const shards of [8, 64, 256])
    if (isChosen(`shards-${shards}`)) await measureShards(shards, options, record);
  if (isChosen('follower')) await measureFollower(options, record);
  const clients = Object.keys(createGreedyClients()).filter(isChosen);
  if (clients.length > 0) await measureClients(clients, options, record);
  const listCases = (all: object, roles: readonly EntryRole[]): readonly ReplyCase[] =>
    Object.keys(all)
      .flatMap((client) => roles.map((role) => ({ client, role, name: `${client}@${role}` })))
      .filter(({ name }) => isChosen(name));
  const growing = createGrowingClients();
  const oneShard = listCases({ ...createHugeReplyClients(), ...growing }, ['leader', 'replica']);
  if (oneShard.length > 0) await measureReplies(1, oneShard, options, record);
  const eightShards = listCases(growing, ['spread']);
  if (eightShards.length > 0) await measureReplies(8, eightShards, options, record);
  if (rows.length === 0)
    throw new Error('--steps selects no case: name shards, follower, grpc, redis, huge or growing');
  printTable(['case', 'peak MiB', `of ${memoryMib}`, 'bystander succeeded'], rows);
}

function measureShards(
  shards: number,
  { scale, memoryMib }: MemoryOptions,
  record: Recorder,
): Promise<void> {
  return withCluster({ nodes: 1, shards, memoryMib }, async (cluster) => {
    await overwriteValues(cluster, 1600 * scale);
    record(`shards-${shards}`, cluster);
    await cluster.kill(1);
    await restartNode(cluster, 1);
    record(`shards-${shards}, restart`, cluster);
  });
}

function measureFollower({ scale, memoryMib }: MemoryOptions, record: Recorder): Promise<void> {
  return withCluster({ nodes: 3, shards: 64, memoryMib }, async (cluster) => {
    await cluster.terminate(3);
    await overwriteValues(cluster, 800 * scale);
    record('follower down', cluster);
    await restartNode(cluster, 3);
    record('follower catches up', cluster);
  });
}

function measureClients(
  clients: readonly string[],
  { scale, seconds, memoryMib }: MemoryOptions,
  record: Recorder,
): Promise<void> {
  return withCluster({ nodes: 1, shards: 8, memoryMib }, async (cluster) => {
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

/** The role of the node that the clients connect to. With `spread`, it leads some of several shards. */
type EntryRole = 'leader' | 'replica' | 'spread';

interface ReplyCase {
  readonly name: string;
  readonly client: string;
  readonly role: EntryRole;
}

function measureReplies(
  shards: number,
  cases: readonly ReplyCase[],
  { scale, seconds, memoryMib }: MemoryOptions,
  record: Recorder,
): Promise<void> {
  return withCluster({ nodes: 3, shards, memoryMib }, async (cluster) => {
    await fillCaches(cluster, Math.ceil(120_000 * scale));
    await withRedis(cluster, 1, storeReplyKeys);
    record(shards === 1 ? 'huge keys stored' : `huge keys stored on ${shards} shards`, cluster);
    for (const { name, client, role } of cases) {
      await cluster.waitUntilReady(timeoutMs);
      const leader = (await cluster.leader(1)) ?? 1;
      const entry = role === 'replica' ? (leader % 3) + 1 : leader;
      const child = fork(greedyClientsProgram, [client, JSON.stringify(cluster.node(entry))]);
      // The memory is watched from now on, but `seconds` counts from the end of a harmless start.
      let endMs = performance.now() + timeoutMs;
      child.once('message', () => (endMs = performance.now() + seconds * 1000));
      const isTooLarge = (): boolean =>
        listPids(cluster).some((pid) => readRssMiB(pid) > abortFactor * memoryMib);
      const isOver = (): boolean => performance.now() >= endMs || isTooLarge();
      const bystander = await withRedis(cluster, entry, (redis) =>
        runRedisBystander(redis, isOver),
      );
      if (child.exitCode !== null) throw new Error(`the clients of ${name} have failed`);
      child.kill('SIGKILL');
      record(name, cluster, bystander);
      // The writes of clients that have disconnected still run, and would distort the next case.
      if (isTooLarge() || !(await becomesIdle(cluster))) {
        for (const node of cluster.ids) await cluster.kill(node);
        for (const node of cluster.ids) cluster.startNode(node);
        await cluster.waitUntilReady(timeoutMs);
        await readSmallKeys(cluster, Math.ceil(120_000 * scale));
      }
    }
  });
}

/** Waits a few seconds for the nodes to become idle, and returns whether they have. */
async function becomesIdle(cluster: LocalCluster): Promise<boolean> {
  const [startMs, waitMs] = [performance.now(), 3000];
  await waitUntilIdle(listPids(cluster), waitMs);
  return performance.now() - startMs < waitMs;
}

async function storeReplyKeys(redis: Redis): Promise<void> {
  for (const key of tinyKeys) await redis.set(key, tinyValue);
  for (const key of largeKeys) await redis.set(key, largeValue);
  await redis.set(hugeKeys.string, Buffer.alloc(32 * MiB, 'value'));
  const element = Buffer.alloc(10_000, 'element');
  for (let first = 0; first < 3000; first += 50) {
    const fields = Array.from({ length: 50 }, (_, n) => `field${first + n}`);
    await redis.rpush(hugeKeys.list, ...fields.map(() => element));
    await redis.hset(hugeKeys.hash, ...fields.flatMap((field) => [field, element]));
  }
}

/** Sends small commands one at a time, and returns how many succeeded and how long the slowest took. */
async function runRedisBystander(redis: Redis, isOver: () => boolean): Promise<string> {
  let [sent, succeeded, slowestMs] = [0, 0, 0];
  let pending: Promise<unknown> | undefined;
  let sentAtMs = 0;
  for (; !isOver(); await sleep(100)) {
    if (pending !== undefined) {
      slowestMs = Math.max(slowestMs, performance.now() - sentAtMs);
      continue;
    }
    sentAtMs = performance.now();
    pending = (sent++ % 2 === 0 ? redis.hset('bystander', 'a', 1) : redis.hget('bystander', 'a'))
      .then(() => succeeded++)
      .catch(() => undefined)
      .finally(() => (pending = undefined));
  }
  return `${succeeded} of ${sent}, slowest ${(slowestMs / 1000).toFixed(1)} s`;
}

async function withRedis<T>(
  cluster: LocalCluster,
  node: number,
  use: (redis: Redis) => Promise<T>,
): Promise<T> {
  const address = `redis://${cluster.node(node).redisPlainAddress}`;
  const redis = new Redis(address, { enableReadyCheck: false });
  try {
    return await use(redis);
  } finally {
    redis.disconnect();
  }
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
async function fillCaches(cluster: LocalCluster, count: number): Promise<void> {
  const value = Buffer.alloc(3000, 'value');
  await runConcurrently(count, 512, (n) =>
    cluster.admin.put({ key: buildSmallKey(n), value }, { timeoutMs }),
  );
  await readSmallKeys(cluster, count);
}

function readSmallKeys({ admin }: LocalCluster, count: number): Promise<void> {
  return runConcurrently(count, 512, (n) => admin.get({ key: buildSmallKey(n) }, { timeoutMs }));
}

const buildSmallKey = (n: number): Buffer => Buffer.from(`small${n}`);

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
  { memoryMib, ...size }: Readonly<Record<'nodes' | 'shards' | 'memoryMib', number>>,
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
