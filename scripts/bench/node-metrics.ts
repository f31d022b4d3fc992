/** Reads the Prometheus metrics of a local cluster. */
import type { LocalCluster } from '../../src/testing/local-cluster.js';

/** The counters that explain the cost of an operation, by column title. */
const workMetrics: Readonly<Record<string, string>> = {
  'log entries': 'quorate_shard_proposals_started_total',
  'read indexes': 'quorate_shard_reads_total',
  'txn attempts': 'quorate_transaction_attempts_total',
  forwarded: 'quorate_forwarded_requests_total',
  'peer bytes': 'quorate_peer_sent_bytes_total',
  records: 'quorate_engine_records_written_total',
  iterators: 'quorate_engine_iterators_opened_total',
};

async function fetchSamples({ nodes }: LocalCluster): Promise<readonly string[]> {
  const pages = await Promise.all(
    nodes.map(async ({ httpAddress }) => (await fetch(`http://${httpAddress}/metrics`)).text()),
  );
  return pages.flatMap((page) => page.split('\n'));
}

const sumSamples = (lines: readonly string[]): number =>
  lines.reduce((sum, line) => sum + Number(line.slice(line.lastIndexOf(' '))), 0);

/** Returns the sum of a series over all nodes. `series` is the metric's name with its labels. */
export async function sumMetric(cluster: LocalCluster, series: string): Promise<number> {
  return sumSamples((await fetchSamples(cluster)).filter((line) => line.startsWith(`${series} `)));
}

/** Sums each of `workMetrics` over all nodes and labels. A metric that the build lacks is NaN. */
export async function readWorkCounts(
  cluster: LocalCluster,
): Promise<Readonly<Record<string, number>>> {
  const samples = await fetchSamples(cluster);
  return Object.fromEntries(
    Object.entries(workMetrics).map(([title, metric]) => {
      const lines = samples.filter((line) => line.split(/[ {]/, 1)[0] === metric);
      return [title, lines.length === 0 ? NaN : sumSamples(lines)];
    }),
  );
}
