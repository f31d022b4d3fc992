/**
 * Measures the cost of a backup under load: request latency during a consistent cut (a
 * point-in-time view of all shards), throughput during the copy, and restore speed. It also runs
 * standalone:
 *
 * `node dist/scripts/bench/scenarios/backups.js --turns 50`
 */
import { randomBytes } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Command } from 'commander';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { createClusterAccess } from '../../../src/cli/backup/cluster-calls.js';
import { takeClusterSnapshot } from '../../../src/backup/cut/cut.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { restoreBackup } from '../../../src/backup/restoring/restore.js';
import { writeBackup } from '../../../src/backup/writing/write-backup.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { BackgroundLoad } from './migrations.js';
import { median } from '../median.js';

const warmUpMs = 3000;
const baselineMeasurementMs = 5000;
const cutIntervalMs = 100;
/** Data written before the backup, in addition to the load's writes. */
const initialDataMib = 32;

interface CutDelays {
  /** For each cut, the longest time in milliseconds for which any shard paused its writes. */
  readonly held: readonly number[];
  /** For each cut, the latency of the slowest request in milliseconds. */
  readonly slowest: readonly number[];
}

/** Takes `turns` consistent cuts under load, and returns the delays sorted in ascending order. */
async function measureCutDelays(
  client: QuorateClient,
  load: BackgroundLoad,
  turns: number,
): Promise<CutDelays> {
  const [held, slowest]: [number[], number[]] = [[], []];
  for (let turn = 0; turn < turns; turn++) {
    await sleep(cutIntervalMs);
    load.slowestMs = 0;
    const cut = await takeClusterSnapshot(createClusterAccess(client));
    held.push(cut.heldMs);
    // Wait for the requests that were delayed while the cut paused writes.
    await sleep(cutIntervalMs);
    slowest.push(load.slowestMs);
    await cut.close();
  }
  return { held: sortAscending(held), slowest: sortAscending(slowest) };
}

const sortAscending = (numbers: readonly number[]): readonly number[] =>
  numbers.toSorted((a, b) => a - b);

function formatDistribution(sorted: readonly number[]): string {
  const at = (share: number): string =>
    (sorted[Math.floor(sorted.length * share)] ?? Number.NaN).toFixed(0);
  return `p50 ${median(sorted).toFixed(0)} ms, p99 ${at(0.99)} ms`;
}

/** Writes the data for the backup to copy. */
async function writeInitialData(client: QuorateClient): Promise<void> {
  for (let n = 0; n < initialDataMib; n++)
    await client.batch(
      Array.from({ length: KiB }, (_, key) => ({
        put: { key: Buffer.from(`filled-${n}-${key}`), value: randomBytes(KiB) },
      })),
    );
}

/** Measures a restore into three new nodes with half as many shards. */
async function measureRestore(folder: BackupRepository, directory: string): Promise<void> {
  const flags = { 'cluster-id': 'restored', 'log-level': 'warn' };
  const cluster = await LocalCluster.prepare({ nodes: 3, directory, basePort: 0, flags });
  const { endpoints } = cluster;
  const client = new QuorateClient({ endpoints, timeoutMs: 20_000 });
  try {
    for (const { node } of cluster.nodes) cluster.startNode(node);
    await cluster.waitFor('the nodes answer', 30_000, async () => {
      const replies = await Promise.all(cluster.nodes.map(({ node }) => cluster.status(node)));
      return replies.every((reply) => reply !== undefined);
    });
    const manifest = await folder.read();
    const began = performance.now();
    await restoreBackup(client, folder, manifest, { endpoints, shards: 4, replicas: 3 });
    const seconds = (performance.now() - began) / 1000;
    const mib = manifest.slots.reduce((sum, { bytes }) => sum + bytes, 0) / MiB;
    console.log(`its restore: ${seconds.toFixed(1)} s, ${(mib / seconds).toFixed(1)} MiB/s`);
  } finally {
    client.close();
    await cluster.stop();
  }
}

/** Runs the backup benchmark and prints the results. */
export async function measureBackups(turns: number): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-backups-'));
  const flags = { 'log-level': 'warn' };
  const cluster = await LocalCluster.start({ nodes: 3, shards: 8, directory, basePort: 0, flags });
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  const load = new BackgroundLoad(client);
  const folder = new BackupRepository(new DirectoryStore(join(directory, 'backup')));
  try {
    await sleep(warmUpMs);
    load.slowestMs = 0;
    let from = load.operations;
    await sleep(baselineMeasurementMs);
    const before = (load.operations - from) / baselineMeasurementMs;
    const usualMs = load.slowestMs;
    const { held, slowest } = await measureCutDelays(client, load, turns);
    console.log(
      `all shards at one moment, ${turns} times under load (SDK, half puts, half gets): writes held for ` +
        `${formatDistribution(held)}; slowest request ${formatDistribution(slowest)}, and ${usualMs.toFixed(0)} ms without backups`,
    );
    await writeInitialData(client);
    const began = performance.now();
    from = load.operations;
    const cut = await takeClusterSnapshot(createClusterAccess(client));
    const { copied } = await writeBackup(folder, cut);
    await cut.close();
    const ms = performance.now() - began;
    const mib = copied.reduce((sum, { bytes }) => sum + bytes, 0) / MiB;
    const share = (100 * (load.operations - from)) / ms / before;
    console.log(
      `a backup under this load: ${mib.toFixed(0)} MiB at ${((1000 * mib) / ms).toFixed(1)} MiB/s, ` +
        `${share.toFixed(0)} % of the throughput stays`,
    );
    await load.stop();
    await cluster.stop();
    await measureRestore(folder, join(directory, 'restored'));
  } finally {
    await load.stop();
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
  if (load.failures.length > 0) throw new Error(`requests failed: ${load.failures[0]}`);
}

if (import.meta.filename === process.argv[1]) {
  const flags = new Command('backups')
    .option('--turns <n>', 'number of moments', '50')
    .parse()
    .opts<Record<string, string>>();
  await measureBackups(Number(flags['turns']));
}
