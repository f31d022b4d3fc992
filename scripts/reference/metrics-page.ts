/** Generates docs/reference/metrics.md from the metrics that a node registers. */
import { z } from 'zod';
import { systemClock } from '../../src/runtime/clock.js';
import { Meters } from '../../src/observe/meters.js';
import { Metrics, nodeGaugeHelp, type MetricsSource } from '../../src/observe/metrics.js';
import { emptyHistorySample } from '../../src/observe/history-metrics.js';
import { escapeText, formatCode, renderPage, renderTable } from './markdown.js';

/**
 * A stub metrics source without shards, peers or queues. It suffices for listing the metrics,
 * because their registration does not depend on values.
 */
export const emptyMetricsSource: MetricsSource = {
  shards: () => [],
  shardTimes: () => [],
  shardLocks: () => new Map(),
  peers: () => [],
  queues: () => [],
  transport: () => ({}),
  raftLog: () => ({}),
  engine: () => ({}),
  gauges: Object.fromEntries(
    Object.keys(nodeGaugeHelp).map((name) => [name, (): number => 0]),
  ) as MetricsSource['gauges'],
  forwarded: () => 0,
  checkCounts: () => ({ checks: 0, differences: 0 }),
  watchCounts: () => ({ events: 0, resets: 0 }),
  storedHistory: () => emptyHistorySample,
  watchHistory: () => ({ end: 0, oversizedEntries: 0 }),
  clusterIdentity: () => '',
  problems: () => Promise.resolve([]),
  loopDelay: { read: () => ({ p50Ms: 0, p99Ms: 0, p999Ms: 0, maxMs: 0 }) },
};

/** The type declarations of prom-client omit `labelNames`, so its metrics are validated here. */
const metricSchema = z.object({
  name: z.string(),
  type: z.string(),
  help: z.string(),
  labelNames: z.array(z.string()),
});

export function renderMetricsPage(): string {
  const rows = new Metrics(emptyMetricsSource, new Meters(systemClock))
    .listMetrics()
    .map((metric) => metricSchema.parse(metric))
    .filter(({ name }) => name.startsWith('quorate_'))
    .sort((one, other) => (one.name < other.name ? -1 : 1))
    .map(({ name, type, labelNames, help }) => [
      formatCode(name),
      type,
      labelNames.map(formatCode).join(', '),
      escapeText(help),
    ]);
  return renderPage('Metrics', [
    'Every node serves these metrics at `/metrics` on its HTTP port, together with the standard `process_*` and\n' +
      '`nodejs_*` metrics. Shard 0 is the metadata group. [Monitoring](../operate/monitoring.md) recommends alerts.',
    renderTable(['metric', 'type', 'labels', 'description'], rows),
  ]);
}
