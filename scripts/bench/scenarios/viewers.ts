/**
 * Measures what ten open dashboards cost a cluster under put load. The noise between rounds is
 * larger than that cost, so it alternates many rounds and reports the error of the ratio. It also
 * measures the viewers' CPU time on the idle cluster, where nothing hides it.
 */
import { setMaxListeners } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { get } from 'node:http';
import { availableParallelism, tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { printTable } from '../../../src/cli/output.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { cycleKeys, limitDuration } from '../load/key-space.js';
import { median } from '../median.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { runPuts } from '../stores/quorate-cluster.js';
import { warmUpSeconds } from '../warm-up.js';

const viewerCount = 10;
const pairsPerTurn = 4;
const shardCount = 8;
/** Every page polls these two. The viewers take turns to have one of `pagePolls` open too. */
const overviewPoll = { route: 'overview', intervalMs: 2000 };
const sessionPoll = { route: 'session', intervalMs: 10_000 };
const pagePolls = [
  { route: 'slots', intervalMs: 4000 },
  { route: 'charts', intervalMs: 5000 },
  { route: 'migrations', intervalMs: 2000 },
];
const keyCount = 100_000;

/** Reads a reply without unpacking it, because a real browser works on another machine. */
function fetchReply(url: string): Promise<void> {
  const headers = { 'x-quorate-dashboard': '1', 'accept-encoding': 'gzip' };
  return new Promise((resolve, reject) => {
    get(url, { headers }, (response) => {
      if (response.statusCode !== 200) reject(new Error(`${url}: status ${response.statusCode}`));
      response.resume().on('end', resolve);
    }).on('error', reject);
  });
}

/** Runs `work` while the viewers poll the node at `address`. */
async function withViewers<T>(address: string, work: () => Promise<T>): Promise<T> {
  const stop = new AbortController();
  const wait = (ms: number): Promise<boolean> =>
    sleep(ms, true, { signal: stop.signal }).catch(() => false);
  const poll = async (
    { route, intervalMs }: typeof overviewPoll,
    viewer: number,
  ): Promise<void> => {
    for (let ms = (viewer / viewerCount) * intervalMs; await wait(ms); ms = intervalMs)
      await fetchReply(`http://${address}/ui/api/${route}`);
  };
  setMaxListeners(3 * viewerCount, stop.signal);
  const polling = Array.from({ length: viewerCount }, (_, viewer) => [
    poll(overviewPoll, viewer),
    poll(sessionPoll, viewer),
    poll(pagePolls[viewer % pagePolls.length] ?? overviewPoll, viewer),
  ]).flat();
  const [result] = await Promise.all([work().finally(() => stop.abort()), ...polling]);
  return result;
}

/** Measures pairs of rounds, and swaps their order each time so that a drift affects both equally. */
async function alternate(
  address: string,
  pairs: number,
  measure: () => Promise<number>,
): Promise<{ readonly alone: number; readonly watched: number }[]> {
  const results = [];
  for (let pair = 0; pair < pairs; pair++) {
    const first = pair % 2 === 0 ? await measure() : undefined;
    const watched = await withViewers(address, measure);
    results.push({ alone: first ?? (await measure()), watched });
  }
  return results;
}

/** Formats the mean of the values with its standard error. */
function formatMean(values: readonly number[], digits: number): string {
  const mean = values.reduce((sum, value) => sum + value, 0) / values.length;
  const squares = values.reduce((sum, value) => sum + (value - mean) ** 2, 0);
  const error = Math.sqrt(squares / (values.length - 1) / values.length);
  return `${mean.toFixed(digits)} ± ${error.toFixed(digits)}`;
}

export async function measureViewers({
  seconds,
  turns,
}: {
  readonly seconds: number;
  readonly turns: number;
}): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-viewers-'));
  const flags = { 'log-level': 'warn' };
  const cluster = await LocalCluster.start({
    nodes: 3,
    shards: shardCount,
    directory,
    basePort: 0,
    flags,
  });
  try {
    const { endpoints, ids } = cluster;
    const { httpAddress } = cluster.node(1);
    const pids = ids.map((node) => cluster.pid(node) ?? 0);
    const measureRate = async (duration = seconds): Promise<number> => {
      const result = await runPuts(endpoints, 1, limitDuration(cycleKeys(keyCount), duration));
      return result.operations / result.seconds;
    };
    await withViewers(httpAddress, () => measureRate(warmUpSeconds));
    const rates = await alternate(httpAddress, pairsPerTurn * turns, measureRate);
    await waitUntilIdle(pids, 60_000);
    // With the default duration, a round lasts as long as the slot figures are cached.
    const cores = await alternate(httpAddress, turns + 1, async () => {
      const before = sumCpuSeconds(pids);
      await sleep(2000 * seconds);
      return (sumCpuSeconds(pids) - before) / (2 * seconds);
    });
    const extraPercent = cores.map(({ alone, watched }) => 100 * (watched - alone));
    const formatRate = (kind: 'alone' | 'watched'): string =>
      Math.round(median(rates.map((pair) => pair[kind]))).toLocaleString('en');
    const machineCores = availableParallelism();
    printTable(
      [`${viewerCount} viewers of one node, ${shardCount} shards, put 64 x 1`, 'result'],
      [
        ['puts/s without viewers', formatRate('alone')],
        ['puts/s with viewers', formatRate('watched')],
        [
          `throughput ratio, ${rates.length} pairs`,
          formatMean(
            rates.map(({ alone, watched }) => watched / alone),
            3,
          ),
        ],
        ['extra CPU of the 3 idle nodes, % of a core', formatMean(extraPercent, 2)],
        [
          `the same, % of ${machineCores} cores`,
          formatMean(
            extraPercent.map((each) => each / machineCores),
            2,
          ),
        ],
      ],
    );
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}
