/**
 * Measures the cost of durability. The same puts run with the Raft log in memory, unsynced, synced
 * per operation, and with group commit. The server has no such option, so bench-disk.ts replaces
 * its disk.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { printTable } from '../../../src/cli/output.js';
import { measureRaftLog } from '../raft-log.js';
import { generateLoad } from '../load/load-process.js';
import { median } from '../median.js';

export interface DurabilityOptions {
  readonly seconds: number;
  /** Number of measurement rounds. The median is reported. */
  readonly turns: number;
}

const durabilityModes = [
  { name: 'memory only: log and state', disk: 'memory', flags: { engine: 'memory' } },
  { name: 'log without fsync', disk: 'no-sync', flags: {} },
  { name: 'fsync for each operation', disk: 'sync-each', flags: {} },
  { name: 'group commit: the product', disk: undefined, flags: {} },
] as const;
type DurabilityMode = (typeof durabilityModes)[number];

const concurrencyLevels = [
  { name: '1 x 1', connections: 1, streams: 1 },
  { name: '64 x 1', connections: 64, streams: 1 },
  { name: '64 x 16', connections: 64, streams: 16 },
] as const;

interface Measurement {
  /** Throughput in puts per second. */
  readonly perSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
}

const putLoadDefaults = { operation: 'put', batch: 1, keys: 100_000, valueBytes: 256 } as const;

async function runRound(
  { disk, flags }: DurabilityMode,
  seconds: number,
): Promise<readonly Measurement[]> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-durability-'));
  const program = join(import.meta.dirname, `bench-disk${extname(import.meta.filename)}`);
  const cluster = await LocalCluster.start({
    nodes: 3,
    directory,
    basePort: 0,
    flags: { 'log-level': 'warn', ...flags },
    execArguments: [...process.execArgv, '--import', pathToFileURL(program).href],
    environment: { BENCH_DISK: disk, QUORATE_UNBUNDLED: '1' },
  });
  try {
    const figures: Measurement[] = [];
    for (const { connections, streams } of concurrencyLevels) {
      const leader = (await cluster.leader(1)) ?? 1;
      const endpoints = [cluster.node(leader).clientAddress];
      const load = {
        ...putLoadDefaults,
        endpoints,
        connections,
        streams,
        seconds,
        operationsMax: 0,
      };
      const { operations, seconds: took, p50Us, p99Us } = await generateLoad(load);
      const perSecond = operations / took;
      figures.push({ perSecond, p50Ms: p50Us / 1000, p99Ms: p99Us / 1000 });
    }
    return figures;
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Benchmarks the Raft log without a server: one write and sync for batches of different sizes. */
async function benchmarkRaftLogAlone(): Promise<void> {
  const rows: string[][] = [];
  for (const entriesPerSync of [1, 16, 128, 1024]) {
    const parent = mkdtempSync(join(tmpdir(), 'quorate-log-'));
    try {
      const options = { directory: join(parent, 'log'), entriesPerSync, entryBytes: 256 };
      const turns = entriesPerSync === 1 ? 4096 : 1024;
      const measured = await measureRaftLog({ ...options, groups: 1, turns });
      rows.push([
        String(entriesPerSync),
        measured.entriesPerSecond.toLocaleString('en'),
        measured.p50Ms.toFixed(2),
        measured.p99Ms.toFixed(2),
      ]);
    } finally {
      rmSync(parent, { recursive: true, force: true });
    }
  }
  printTable(['Raft log alone: entries of 256 B a sync', 'entries/s', 'p50 ms', 'p99 ms'], rows);
}

/** Runs the durability benchmark and prints the results. */
export async function measureDurability({ seconds, turns }: DurabilityOptions): Promise<void> {
  const taken = durabilityModes.map((): (readonly Measurement[])[] => []);
  for (let n = 0; n < turns; n++)
    for (const [at, kind] of durabilityModes.entries())
      taken[at]?.push(await runRound(kind, seconds));
  const rows = durabilityModes.map(({ name }, at) => [
    name,
    ...concurrencyLevels.flatMap((_, load) => {
      const of = (read: (figure: Measurement) => number): number =>
        median(
          (taken[at] ?? []).flatMap((figures) => (figures[load] ? [read(figures[load])] : [])),
        );
      const latencies = `${of((f) => f.p50Ms).toFixed(2)}, ${of((f) => f.p99Ms).toFixed(1)}`;
      return [Math.round(of((f) => f.perSecond)).toLocaleString('en'), latencies];
    }),
  ]);
  printTable(
    ['puts of 256 B', ...concurrencyLevels.flatMap(({ name }) => [`${name} /s`, 'p50, p99 ms'])],
    rows,
  );
  await benchmarkRaftLogAlone();
}
