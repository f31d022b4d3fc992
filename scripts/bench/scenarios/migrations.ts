/**
 * Measures the cost of migrating a quarter of the slots: client throughput before and during the
 * migration, how long slots are frozen (unavailable) for the handover, and copy speed without load.
 * It also runs standalone:
 *
 * `node dist/scripts/bench/scenarios/migrations.js --turns 3 --mib 64`
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Command } from 'commander';
import type { MigrationInfo } from '../../../proto/messages.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { median } from '../median.js';

export interface MigrationBenchOptions {
  /** Number of migrations under load. The median is reported. */
  readonly turns: number;
  /** MiB of 1 KiB values written for the copy speed measurement. Half of them are migrated. */
  readonly mib: number;
}

const workerCount = 128;
const loadKeyCount = 50_000;
const migratedSlotCount = 4096;
const warmUpMs = 3000;
const baselineMeasurementMs = 5000;
const migrationTimeoutMs = 300_000;

/** A closed-loop load of half puts and half linearizable gets, on keys in all slots. */
export class BackgroundLoad {
  operations = 0;
  /** Latency of the slowest request so far. Callers may reset it to 0. */
  slowestMs = 0;
  readonly failures: string[] = [];
  private readonly client: QuorateClient;
  private readonly workerLoops: Promise<void[]>;
  private stopped = false;

  constructor(client: QuorateClient) {
    this.client = client;
    this.workerLoops = Promise.all(
      Array.from({ length: workerCount }, (_, n) => this.runWorker(n)),
    );
  }

  async stop(): Promise<void> {
    this.stopped = true;
    await this.workerLoops;
  }

  private async runWorker(worker: number): Promise<void> {
    const value = Buffer.alloc(256, 'v');
    for (let n = worker; !this.stopped; n += workerCount) {
      const key = Buffer.from(`key-${(n * 7919) % loadKeyCount}`);
      const sinceMs = performance.now();
      try {
        if (n % 2 === 0) await this.client.put({ key, value });
        else await this.client.get({ key });
      } catch (error) {
        this.failures.push(String(error));
      }
      this.operations++;
      this.slowestMs = Math.max(this.slowestMs, performance.now() - sinceMs);
    }
  }
}

async function startMigration(
  client: QuorateClient,
  source: number,
  target: number,
): Promise<number> {
  const moves = [{ source, target, slots: [{ first: 0, last: migratedSlotCount - 1 }] }];
  const { issued } = await client.changeCluster({ kind: 'startMigrations', moves });
  return (JSON.parse(issued) as { migrations: number[] }).migrations[0] ?? 0;
}

interface MigrationResult {
  readonly seconds: number;
  /** Bytes copied to the target shard. */
  readonly bytes: number;
  /** Median time for which a slot was frozen (unavailable) during its handover. */
  readonly freezeMsMedian: number;
  readonly freezeMsP99: number;
  readonly freezeMsMax: number;
}

/** Starts a migration and waits until it finishes. */
async function runMigration(
  client: QuorateClient,
  source: number,
  target: number,
): Promise<MigrationResult> {
  const started = performance.now();
  const id = await startMigration(client, source, target);
  let freezes = { freezeMsMedian: Number.NaN, freezeMsP99: Number.NaN };
  for (;;) {
    const { migrations } = await client.topology();
    const found = migrations.find(({ migrationId }) => migrationId === id);
    if (found !== undefined && found.endedMs > 0)
      return { ...summarizeEndedMigration(found, started), ...freezes };
    if (performance.now() - started > migrationTimeoutMs)
      throw new Error('the migration did not end in time');
    const { exports } = await client.shardFigures({ shardId: source });
    const live = exports.find(({ migrationId }) => migrationId === id);
    if (live !== undefined && live.freezes > 0)
      freezes = { freezeMsMedian: live.freezeMsMedian, freezeMsP99: live.freezeMsP99 };
    // Poll slowly, because the polling shares this process with the load.
    await sleep(500);
  }
}

function summarizeEndedMigration(
  { state, reason, bytes, freezeMsMax }: MigrationInfo,
  startedMs: number,
): Pick<MigrationResult, 'seconds' | 'bytes' | 'freezeMsMax'> {
  if (state !== 'done') throw new Error(`the migration ${state}: ${reason}`);
  return { seconds: (performance.now() - startedMs) / 1000, bytes, freezeMsMax };
}

async function measureMigrationsUnderLoad(client: QuorateClient, turns: number): Promise<void> {
  const load = new BackgroundLoad(client);
  const rows: (MigrationResult & { readonly before: number; readonly during: number })[] = [];
  try {
    for (let turn = 0; turn < turns; turn++) {
      await sleep(warmUpMs);
      let from = load.operations;
      await sleep(baselineMeasurementMs);
      const before = ((load.operations - from) * 1000) / baselineMeasurementMs;
      from = load.operations;
      // Alternate the direction of the migration.
      const moved =
        turn % 2 === 0 ? await runMigration(client, 1, 2) : await runMigration(client, 2, 1);
      rows.push({ ...moved, before, during: (load.operations - from) / moved.seconds });
    }
  } finally {
    await load.stop();
  }
  const of = (read: (row: (typeof rows)[number]) => number): number => median(rows.map(read));
  console.log(
    `a quarter of the slots moves under load (SDK, ${workerCount} x 1, half puts, half gets), ` +
      `medians of ${turns}: ${of((row) => row.before).toFixed(0)} operations/s before, ` +
      `${of((row) => row.during).toFixed(0)} meanwhile ` +
      `(${of((row) => (100 * row.during) / row.before).toFixed(0)} %), ` +
      `${of((row) => row.seconds).toFixed(1)} s, ${load.failures.length} failed requests; ` +
      `freeze median ${of((row) => row.freezeMsMedian).toFixed(0)} ms, ` +
      `p99 ${of((row) => row.freezeMsP99).toFixed(0)} ms, ` +
      `longest ${Math.max(...rows.map((row) => row.freezeMsMax))} ms`,
  );
  if (load.failures.length > 0) throw new Error(`requests failed: ${load.failures[0]}`);
}

/** Measures the copy speed without load. Half of the written data is in the migrated slots. */
async function measureCopySpeed(client: QuorateClient, mib: number): Promise<void> {
  await client.changeCluster({
    kind: 'setSetting',
    name: 'migrationBytesPerSecond',
    value: 10_000_000_000,
  });
  const value = Buffer.alloc(1024, 'c');
  const started = performance.now();
  for (let n = 0; n < mib * 1024; n += 512)
    await Promise.all(
      Array.from({ length: 512 }, (_, k) =>
        client.put({ key: Buffer.from(`copy-${n + k}`), value }),
      ),
    );
  const written = (mib * 1000) / (performance.now() - started);
  const { shards, slots } = await client.topology();
  const source = slots.find(({ first }) => first === 0)?.shardId ?? 1;
  const target = shards.find(({ shardId }) => shardId !== source)?.shardId ?? 2;
  const { bytes, seconds } = await runMigration(client, source, target);
  const copied = bytes / MiB / seconds;
  console.log(
    `copy without throttle or load: ${(bytes / MiB).toFixed(0)} MiB in ${seconds.toFixed(1)} s, ` +
      `${copied.toFixed(1)} MiB/s; the same values were written by 512 x 1 puts of the SDK at ` +
      `${written.toFixed(1)} MiB/s (${((100 * copied) / written).toFixed(0)} %)`,
  );
}

/** Runs the migration benchmark and prints the results. */
export async function measureMigrations({ turns, mib }: MigrationBenchOptions): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-migrations-'));
  const flags = { 'log-level': 'warn' };
  const cluster = await LocalCluster.start({ nodes: 3, shards: 2, directory, basePort: 0, flags });
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  try {
    await measureMigrationsUnderLoad(client, turns);
    await measureCopySpeed(client, mib);
  } finally {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

if (import.meta.filename === process.argv[1]) {
  const flags = new Command('migrations')
    .option('--turns <n>', 'number of migrations under load, back and forth', '3')
    .option('--mib <n>', 'data written to measure the copy speed, in MiB', '64')
    .parse()
    .opts<Record<string, string>>();
  await measureMigrations({ turns: Number(flags['turns']), mib: Number(flags['mib']) });
}
