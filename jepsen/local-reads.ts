/** Shows whether the scripts of a run have read from local replicas, which no client can observe. */
import type { LocalCluster } from '../src/testing/local-cluster.js';

const counters = ['local_keys', 'local_queries', 'unconfirmed_rounds'];
const fetchTimeoutMs = 10_000;

/** Sums the nodes' counters, which begin at 0 after each restart. Rejects if a node does not answer. */
export async function describeLocalReads({ nodes }: LocalCluster): Promise<string> {
  const signal = AbortSignal.timeout(fetchTimeoutMs);
  const pages = await Promise.all(
    nodes.map(async ({ httpAddress }) =>
      (await fetch(`http://${httpAddress}/metrics`, { signal })).text(),
    ),
  );
  const describeCounter = (name: string): string => {
    const sample = new RegExp(`^quorate_transaction_${name}_total (\\d+)`, 'm');
    return `${name} ${pages.reduce((sum, page) => sum + Number(sample.exec(page)?.[1]), 0)}`;
  };
  return counters.map(describeCounter).join(', ');
}
