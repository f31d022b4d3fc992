/**
 * `--only sampling` shows the cost of sampling hot keys as a share of the CPU time of a GET. That
 * cost is below the noise between two clusters, so the sampler is timed alone, in this process.
 */
import { printTable } from '../../../src/cli/output.js';
import { KeySampler } from '../../../src/observe/key-sampler.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import { sampleKeys } from '../../../src/resp/definition/key-samples.js';
import { slotOf } from '../../../src/slots/slot.js';
import { runRedisBenchmark, type RespServer } from '../load/redis-benchmark.js';
import { buildRedisKey, loadRedisKeys } from '../load/redis-keys.js';
import { median } from '../median.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { withSystem } from '../stores/compared-store.js';
import { startQuorateRedis } from '../stores/redis-server.js';

/** Many evenly used keys are the worst case, because nearly every sample evicts a counter. */
const keyCount = 100_000;
/** The number of passes over all keys in one measurement of the sampler. */
const samplerPasses = 20;
/** The maximum wait for compactions to finish after the initial writes. */
const idleTimeoutMs = 5000;
const loads = [
  { title: 'GET', depth: 1, calls: 20_000 },
  { title: 'GET -P 16', depth: 16, calls: 100_000 },
] as const;

export function measureKeySampling({ turns }: { readonly turns: number }): Promise<void> {
  return withSystem(
    (directory) => startQuorateRedis(directory, 1),
    async (server) => {
      await loadRedisKeys(server.port, keyCount);
      await waitUntilIdle(server.pids, idleTimeoutMs);
      const rows: string[][] = [];
      for (const load of loads) rows.push(await measureLoad(server, load, turns));
      printTable(['load', 'CPU us per GET', 'sampling us per GET', 'share'], rows);
    },
  );
}

async function measureLoad(
  server: RespServer,
  { title, depth, calls }: (typeof loads)[number],
  turns: number,
): Promise<string[]> {
  const test = { name: 'get', calls, depth, keyRange: keyCount, prefersCluster: false };
  const getCosts: number[] = [];
  const samplingCosts: number[] = [];
  for (let turn = 0; turn <= turns; turn++) {
    const startSeconds = sumCpuSeconds(server.pids);
    const { operations, seconds } = await runRedisBenchmark(server, test);
    getCosts.push((1e6 * (sumCpuSeconds(server.pids) - startSeconds)) / operations);
    samplingCosts.push(measureSamplingUs(operations / seconds));
  }
  // The first turn is the warm-up.
  const getUs = median(getCosts.slice(1));
  const samplingUs = median(samplingCosts.slice(1));
  return [
    title,
    getUs.toFixed(1),
    samplingUs.toFixed(3),
    `${((100 * samplingUs) / getUs).toFixed(2)} %`,
  ];
}

/** Times the sampler on a clock that follows the given rate, because each window begins with denser samples. */
function measureSamplingUs(getsPerSecond: number): number {
  const command = commands.get('get');
  if (command === undefined) throw new Error('the command table has no GET');
  const keyLists = Array.from({ length: keyCount }, (_, n) => [Buffer.from(buildRedisKey(n))]);
  let count = 0;
  const sampler = new KeySampler({
    clock: { monotonicMs: () => (1000 * count) / getsPerSecond },
    findShard: (key) => slotOf(key) % 8,
    keyBytesMax: Infinity,
  });
  const start = process.cpuUsage();
  for (; count < samplerPasses * keyCount; count++)
    sampleKeys(sampler, command, keyLists[count % keyCount] ?? [], 0);
  const { user, system } = process.cpuUsage(start);
  return (user + system) / count;
}
