/** `--only failover` measures the write outage after a leader dies, and a node's memory and restart. */
import { setTimeout as sleep } from 'node:timers/promises';
import { QuorateClient } from '../../../src/client/index.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { enumerateKeys } from '../load/key-space.js';
import { runPipelineLoad } from '../load/pipeline-load.js';
import { median } from '../median.js';
import { readRssMiB } from '../process-figures.js';
import { withSystem } from '../stores/compared-store.js';

interface FailoverOptions {
  readonly kills: number;
  /** Number of keys that are loaded before the restart. */
  readonly keys: number;
}

const benchmarkShardId = 1;

const formatMemory = (cluster: LocalCluster): string =>
  `${cluster.ids.map((node) => readRssMiB(cluster.pid(node)).toFixed(0)).join(' + ')} MiB`;

/** Kills the leader with SIGKILL, and returns the milliseconds without a successful write. */
async function measureFailoverDowntime(cluster: LocalCluster): Promise<number> {
  const client = new QuorateClient({ endpoints: cluster.endpoints });
  const leader = (await cluster.leader(benchmarkShardId)) ?? 1;
  let last = performance.now();
  let gap = 0;
  let killed: Promise<void> | undefined;
  for (let n = 0; n < 2000; n++) {
    await client.put({ key: Buffer.from('gap'), value: Buffer.from(String(n)) });
    const now = performance.now();
    gap = Math.max(gap, now - last);
    last = now;
    if (n === 20) killed = cluster.kill(leader);
    if (killed !== undefined && gap > 100 && n > 60) break;
    await sleep(2);
  }
  await killed;
  client.close();
  cluster.startNode(leader);
  await cluster.waitUntilReady(30_000);
  return gap;
}

async function measureLeaderKills(cluster: LocalCluster, options: FailoverOptions): Promise<void> {
  const gaps: number[] = [];
  for (let n = 0; n < options.kills; n++) gaps.push(await measureFailoverDowntime(cluster));
  gaps.sort((a, b) => a - b);
  const at = (share: number): string =>
    (gaps[Math.min(gaps.length - 1, Math.floor(share * gaps.length))] ?? 0).toFixed(0);
  console.log(
    `write gap after kill -9 of the leader, ${gaps.length} kills: p50 ${median(gaps).toFixed(0)} ms, p99 ${at(0.99)} ms`,
  );
}

async function measureRestart(cluster: LocalCluster, options: FailoverOptions): Promise<void> {
  const leader = (await cluster.leader(benchmarkShardId)) ?? 1;
  const addresses = [cluster.node(leader).clientAddress];
  await runPipelineLoad({ addresses, operation: 'put', nextKey: enumerateKeys(options.keys) });
  const node = cluster.nodes.find((each) => each.node !== leader)?.node ?? 1;
  console.log(`memory with ${options.keys} keys of 256 B: ${formatMemory(cluster)}`);
  await cluster.kill(node);
  const started = performance.now();
  cluster.startNode(node);
  await cluster.waitFor('restarted node serves', 120_000, async () => {
    const mine = (await cluster.status(node))?.groups.find(
      (group) => group.groupId === benchmarkShardId,
    );
    return mine !== undefined && mine.leaderNode !== 0 && mine.appliedIndex >= mine.commitIndex;
  });
  console.log(
    `restart after kill -9 with ${options.keys} keys until it serves: ${((performance.now() - started) / 1000).toFixed(2)} s`,
  );
}

export function measureFailover(options: FailoverOptions): Promise<void> {
  const flags = { 'log-level': 'warn' };
  return withSystem(
    (directory) => LocalCluster.start({ nodes: 3, directory, basePort: 0, flags }),
    async (cluster) => {
      console.log(`memory idle: ${formatMemory(cluster)}`);
      await measureLeaderKills(cluster, options);
      await measureRestart(cluster, options);
    },
  );
}
