/** Reads the Prometheus metrics of a local cluster. */
import type { LocalCluster } from '../../src/testing/local-cluster.js';

/** Returns the sum of a series over all nodes. `series` is the metric's name with its labels. */
export async function sumMetric({ nodes }: LocalCluster, series: string): Promise<number> {
  const pages = await Promise.all(
    nodes.map(async ({ httpAddress }) => (await fetch(`http://${httpAddress}/metrics`)).text()),
  );
  return pages
    .flatMap((page) => page.split('\n'))
    .filter((line) => line.startsWith(`${series} `))
    .reduce((sum, line) => sum + Number(line.slice(series.length)), 0);
}
