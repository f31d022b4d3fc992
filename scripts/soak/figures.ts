/**
 * Defines the metrics that a soak run samples every second from each process, and evaluates their
 * trends.
 */
import { readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { MiB } from '../../src/runtime/bytes.js';
import type { LocalNode } from '../../src/testing/local-cluster.js';
import type { LoadReport } from './load-worker.js';
import { computeTrend, type GrowthTolerance } from './trend.js';

interface MetricSpec extends GrowthTolerance {
  readonly unit: string;
  /** Derives the series whose trend is judged from the samples. By default, they are judged as they are. */
  readonly derive?: (samples: readonly number[]) => readonly number[];
}

/** The tolerated growth of each metric. On a shared machine, timings vary far more than memory. */
const metricSpecs = {
  // A run of a few minutes has too few major garbage collections to show a trend in the live heap.
  // There, only the object counts in heap-census.ts detect a heap leak.
  'live heap': { unit: 'MiB', share: 0.2, least: 8, derive: estimateLiveHeap },
  'native memory': { unit: 'MiB', share: 0.1, least: 16 },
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
export async function sampleNode({
  httpAddress,
  directory,
}: LocalNode): Promise<MetricSample & { readonly cpuSeconds: number }> {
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
    'live heap': read('nodejs_heap_space_size_used_bytes\\{space="(?:old|large_object)"\\}') / MiB,
    'native memory': computeNativeMib(
      read('process_resident_memory_bytes'),
      read('nodejs_heap_size_total_bytes'),
    ),
    handles: read('nodejs_active_handles_total'),
    descriptors: read('process_open_fds'),
    disk: measureDirectoryBytes(directory) / MiB,
    log: read('quorate_raft_log_bytes') / MiB,
    tables: read('quorate_engine_level_files'),
    'loop late p99': Number(late?.[1]) * 1000,
    cpuSeconds: read('process_cpu_seconds_total'),
  };
}

export function sampleClients(report: LoadReport): MetricSample {
  const { oldGenerationBytes, heapTotalBytes, rssBytes, handles, descriptors, p50Ms, p99Ms } =
    report;
  return {
    'live heap': oldGenerationBytes / MiB,
    'native memory': computeNativeMib(rssBytes, heapTotalBytes),
    handles,
    descriptors,
    'latency p50': p50Ms,
    'latency p99': p99Ms,
  };
}

/**
 * Returns the resident memory outside the JavaScript heap. The heap's total size is no evidence of a
 * leak: V8 enlarges it over the first few major collections, and these are about a minute apart under
 * this load. Leaks within the heap show in `live heap` and in the object counts.
 */
function computeNativeMib(rssBytes: number, heapTotalBytes: number): number {
  return (rssBytes - heapTotalBytes) / MiB;
}

/**
 * Replaces each sample of the old generation with its size after the latest major collection. Between
 * two collections, garbage makes it grow steadily, and on a slow machine that can last for the whole
 * last third of a short run. A drop of over 10 % between two samples counts as a major collection.
 */
function estimateLiveHeap(samples: readonly number[]): readonly number[] {
  let [previous, live] = [Infinity, 0];
  return samples.map((sample) => {
    if (sample < 0.9 * previous) live = sample;
    previous = sample;
    return live;
  });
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
  return Object.entries<MetricSpec>(metricSpecs).flatMap(
    ([name, { unit, derive, ...tolerance }]) => {
      const sampled = samples.flatMap((sample) => sample[name as MetricName] ?? []);
      const values = derive?.(sampled) ?? sampled;
      if (values.length === 0) return [];
      const { before, after, rises } = computeTrend(values, tolerance);
      const highest = Math.max(...values);
      const shown = [before, after, highest].map(
        (value) => `${value.toFixed(value < 100 ? 1 : 0)}`,
      );
      const row = [
        process,
        unit === '' ? name : `${name}, ${unit}`,
        ...shown,
        rises ? 'RISES' : '',
      ];
      return [{ row, rises }];
    },
  );
}
