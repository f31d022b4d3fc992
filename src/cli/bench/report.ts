/** Prints benchmark results as a table or as JSON. */
import type { Histogram } from 'hdr-histogram-js';
import { formatCount, printTable } from '../output.js';
import type { DriverStats, OperationStats } from './driver.js';
import type { OperationKind } from './workload.js';

export interface PhaseStats extends DriverStats {
  readonly phase: 'load' | 'run';
}

const reportedPercentiles = [50, 95, 99, 99.9] as const;
const tableHeader = [
  'operation',
  'count',
  '/s',
  'p50 ms',
  'p95 ms',
  'p99 ms',
  'p99.9 ms',
  'max ms',
];

const formatUsAsMs = (us: number): string => (us / 1000).toFixed(us < 100_000 ? 2 : 0);

function computePercentiles(histogram: Histogram): readonly number[] {
  // An empty histogram has no meaningful percentiles.
  if (histogram.totalCount === 0) return [];
  const max = histogram.maxValue;
  // A percentile is the upper bound of its histogram bucket, so it is capped at the observed
  // maximum.
  return [
    ...reportedPercentiles.map((at) => Math.min(max, histogram.getValueAtPercentile(at))),
    max,
  ];
}

function computeRate(count: number, seconds: number): number {
  return seconds > 0 ? Math.round((count / seconds) * 10) / 10 : 0;
}

/** Sorts the statistics by operation name, so that the output order is stable. */
function sortByName(kinds: DriverStats['kinds']): [OperationKind, OperationStats][] {
  return [...kinds].sort(([a], [b]) => (a < b ? -1 : 1));
}

function countSuccesses({ kinds }: DriverStats): number {
  return [...kinds.values()].reduce((sum, { latencyUs }) => sum + latencyUs.totalCount, 0);
}

export function countProblems({ kinds }: DriverStats): { errors: number; missing: number } {
  let [errors, missing] = [0, 0];
  for (const each of kinds.values()) {
    errors += each.errors;
    missing += each.missing;
  }
  return { errors, missing };
}

export function printPhaseStats(stats: PhaseStats): void {
  const { phase, kinds, seconds, failures, lateUs, notStarted } = stats;
  const count = countSuccesses(stats);
  console.log(
    `${phase}: ${formatCount(count)} operations in ${seconds.toFixed(1)} s, ` +
      `${formatCount(Math.round(computeRate(count, seconds)))} a second`,
  );
  const rows = sortByName(kinds).map(([kind, { latencyUs, errors, missing }]) => {
    const shown = computePercentiles(latencyUs).map(formatUsAsMs);
    const { totalCount } = latencyUs;
    return [
      kind,
      formatCount(totalCount),
      formatCount(Math.round(computeRate(totalCount, seconds))),
      ...tableHeader.slice(3).map((_, at) => shown[at] ?? '-'),
      formatCount(errors),
      formatCount(missing),
    ];
  });
  printTable([...tableHeader, 'errors', 'missing'], rows);
  if (lateUs.totalCount > 0) {
    const [p50 = 0, , p99 = 0] = computePercentiles(lateUs);
    console.log(`started late by: p50 ${formatUsAsMs(p50)} ms, p99 ${formatUsAsMs(p99)} ms`);
  }
  if (notStarted > 0)
    console.log(`the rate was not reached: ${formatCount(notStarted)} operations did not start`);
  for (const [code, failure] of failures)
    console.log(`${code}: ${formatCount(failure.count)}, the first: ${failure.message}`);
}

/** Converts the results of a phase to JSON, with latencies in microseconds. */
export function formatPhaseJson(stats: PhaseStats): Record<string, unknown> {
  const { phase, kinds, seconds, failures, lateUs, notStarted, interrupted } = stats;
  const count = countSuccesses(stats);
  return {
    phase,
    seconds,
    count,
    per_second: computeRate(count, seconds),
    interrupted,
    not_begun: notStarted,
    late_us: formatPercentilesJson(lateUs),
    operations: sortByName(kinds).map(([kind, { latencyUs, errors, missing }]) => ({
      operation: kind,
      count: latencyUs.totalCount,
      per_second: computeRate(latencyUs.totalCount, seconds),
      errors,
      missing,
      latency_us: formatPercentilesJson(latencyUs),
    })),
    failures: Object.fromEntries(Array.from(failures, ([code, each]) => [code, each.count])),
  };
}

/** Converts a histogram to its percentiles and maximum, or to null if it is empty. */
function formatPercentilesJson(histogram: Histogram): Record<string, number> | null {
  const [p50, p95, p99, p999, max] = computePercentiles(histogram);
  if (max === undefined) return null;
  return { p50: p50 ?? 0, p95: p95 ?? 0, p99: p99 ?? 0, p999: p999 ?? 0, max };
}
