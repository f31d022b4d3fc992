/**
 * Defines the metrics that a soak run samples every second from each process, and evaluates their
 * trends.
 */
import { readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { MiB } from '../../src/bytes.js';
import type { LocalNode } from '../../src/testing/local-cluster.js';
import type { LoadReport } from './load-worker.js';
import { computeTrend, type GrowthTolerance } from './trend.js';

interface MetricSpec extends GrowthTolerance {
  readonly unit: string;
}

/** The tolerated growth of each metric. On a shared machine, timings vary far more than memory. */
const metricSpecs = {
  // Heap usage is a coarse leak check, because garbage collections can be further apart than one
  // trend window. The object counts in heap-census.ts are more sensitive.
  heap: { unit: 'MiB', share: 0.2, least: 8 },
  memory: { unit: 'MiB', share: 0.1, least: 16 },
  handles: { unit: '', share: 0, least: 4 },
  descriptors: { unit: '', share: 0, least: 8 },
  disk: { unit: 'MiB', share: 0.05, least: 8 },
  log: { unit: 'MiB', share: 0.05, least: 8 },
  tables: { unit: '', share: 0.1, least: 4 },
  'loop late p99': { unit: 'ms', share: 0.5, least: 10 },
  'latency p50': { unit: 'ms', share: 0.5, least: 5 },
  'latency p99': { unit: 'ms', share: 0.5, least: 20 },
} as const satisfies Readonly<Record<string, MetricSpec>>;

type MetricName = keyof typeof metricSpecs;
export type MetricSample = Readonly<Partial<Record<MetricName, number>>>;

/** Samples a node's metrics from its HTTP port and its data directory. */
export async function sampleNode({ httpAddress, directory }: LocalNode): Promise<MetricSample> {
  // Avoid keep-alive, because the node would close the idle connection while sampling is paused.
  const headers = { connection: 'close' };
  const text = await (await fetch(`http://${httpAddress}/metrics`, { headers })).text();
  const read = (name: string): number => {
    const found = [...text.matchAll(new RegExp(`^${name}(?:\\{[^}]*\\})? (\\S+)`, 'gm'))];
    if (found.length === 0) throw new Error(`no ${name} at http://${httpAddress}/metrics`);
    return found.reduce((sum, [, value]) => sum + Number(value), 0);
  };
  const late = /^quorate_event_loop_delay_seconds\{quantile="0.99"\} (\S+)/m.exec(text);
  return {
    heap: read('nodejs_heap_size_used_bytes') / MiB,
    memory: read('process_resident_memory_bytes') / MiB,
    handles: read('nodejs_active_handles_total'),
    descriptors: read('process_open_fds'),
    disk: measureDirectoryBytes(directory) / MiB,
    log: read('quorate_raft_log_bytes') / MiB,
    tables: read('quorate_engine_level_files'),
    'loop late p99': Number(late?.[1]) * 1000,
  };
}

export function sampleClients(report: LoadReport): MetricSample {
  const { heapBytes, rssBytes, handles, descriptors, p50Ms, p99Ms } = report;
  return {
    heap: heapBytes / MiB,
    memory: rssBytes / MiB,
    handles,
    descriptors,
    'latency p50': p50Ms,
    'latency p99': p99Ms,
  };
}

/** Returns the size of a directory, tolerating files that are deleted meanwhile. */
function measureDirectoryBytes(directory: string): number {
  return readdirSync(directory, { withFileTypes: true, recursive: true })
    .filter((entry) => entry.isFile())
    .reduce((sum, { parentPath, name }) => {
      return sum + (statSync(join(parentPath, name), { throwIfNoEntry: false })?.size ?? 0);
    }, 0);
}

export interface MetricVerdict {
  /** The metric's row in the result table. */
  readonly row: readonly string[];
  /** True if the metric was still growing at the end of the run, which suggests a leak. */
  readonly rises: boolean;
}

/** Returns a verdict for each metric of a process. */
export function evaluateMetrics(
  process: string,
  samples: readonly MetricSample[],
): MetricVerdict[] {
  return Object.entries(metricSpecs).flatMap(([name, { unit, ...tolerance }]) => {
    const values = samples.flatMap((sample) => sample[name as MetricName] ?? []);
    if (values.length === 0) return [];
    const { before, after, rises } = computeTrend(values, tolerance);
    const highest = Math.max(...values);
    const shown = [before, after, highest].map((value) => `${value.toFixed(value < 100 ? 1 : 0)}`);
    const row = [process, unit === '' ? name : `${name}, ${unit}`, ...shown, rises ? 'RISES' : ''];
    return [{ row, rises }];
  });
}
