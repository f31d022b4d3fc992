/**
 * Implements `quorate demo` (and `npm start`). The demo starts a local cluster, loads sample
 * records, kills a leader, and verifies that no record was lost.
 */
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TopologyReply } from '../../../proto/messages.js';
import { QuorateClient } from '../../client/index.js';
import { slotOf } from '../../slots/slot.js';
import {
  findFreeBasePort,
  loadWithProgress,
  verifyStoredRecords,
  readSampleRecords,
  restartAndCatchUp,
  findSampleFile,
  printStep,
} from './demo-steps.js';
import { formatRedisCli, formatRedisUrl, listEndpointSetup } from './hints.js';
import { LocalCluster } from '../../testing/local-cluster.js';
import { runReshardDemo } from './reshard-demo.js';
import { paint } from '../terminal.js';
import { signalExitCode, waitForStopSignal } from '../../runtime/signals.js';

const shardCount = 4;
const probeKey = Buffer.from('demo:probe');
const probeIntervalMs = 5;

export interface DemoOptions {
  /** If true, the cluster keeps serving after the demo, until Ctrl-C. */
  readonly keep: boolean;
  readonly nodes: number;
  /** If true, the demo shows resharding instead of a leader failure. */
  readonly reshard: boolean;
}

/** Runs the demo. Throws Unhealthy if a record was lost. */
export async function runDemo(options: DemoOptions): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-'));
  const basePort = await findFreeBasePort(options.nodes);
  let received: NodeJS.Signals | undefined;
  const interrupted = waitForStopSignal().then((signal) => (received = signal));
  printStep(`starting ${options.nodes} nodes with ${shardCount} shards, data in ${directory}`);
  const cluster = await LocalCluster.start({
    nodes: options.nodes,
    shards: shardCount,
    directory,
    isTemporary: true,
    basePort,
    redis: true,
    flags: { dashboard: 'full' },
  });
  const client = new QuorateClient({ endpoints: cluster.endpoints });
  const steps = options.reshard
    ? runReshardDemo(cluster, client)
    : runFailoverDemo(cluster, client);
  try {
    const ended = await Promise.race([steps.then(() => 'done'), interrupted.then(() => 'early')]);
    if (ended === 'early') throw new Error('interrupted');
    if (options.keep) {
      printUsageHints(cluster);
      await interrupted;
      console.log('\nstopping');
    }
  } finally {
    // After Ctrl-C, the unfinished demo steps fail when the cluster stops. That error is expected,
    // so it is ignored.
    steps.catch(() => undefined);
    client.close();
    await cluster.stop();
    // Ctrl-C is the regular way to end the demo, so only the other signals show in the exit code.
    if (received !== undefined && received !== 'SIGINT') process.exit(signalExitCode(received));
  }
}

async function runFailoverDemo(cluster: LocalCluster, client: QuorateClient): Promise<void> {
  const file = findSampleFile();
  const records = readSampleRecords(file);
  printStep(`loading ${records.size} records (Debian package descriptions)`);
  await loadWithProgress(client, file, records.size);
  await verifyStoredRecords(client, records);

  const shard = findShardForKey(await client.topology(), probeKey);
  const leader = (await cluster.leader(shard)) ?? 0;
  printStep(`killing the leader of shard ${shard} (node ${leader}) with SIGKILL`);
  const gapMs = await measureWriteGap(client, () => cluster.kill(leader));
  const next = await cluster.leader(shard);
  console.log(
    `   no writes for ${paint.bold(`${Math.round(gapMs)} ms`)}; node ${next} is the new leader`,
  );

  printStep('writing more without it, then reading everything again');
  await client.put({ key: Buffer.from('demo:after-kill'), value: Buffer.from('still here') });
  records.set('demo:after-kill', Buffer.from('still here'));
  await verifyStoredRecords(client, records);

  printStep(`starting node ${leader} again`);
  await restartAndCatchUp(cluster, leader, shard);
  await verifyStoredRecords(client, records);
  console.log(`\n${paint.green('nothing lost')}: ${records.size} records written and read back`);
}

function findShardForKey({ slots }: TopologyReply, key: Uint8Array): number {
  const slot = slotOf(key);
  return slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId ?? 0;
}

/**
 * Writes continuously while the leader is killed, and returns the longest time between two
 * successful writes.
 */
async function measureWriteGap(client: QuorateClient, kill: () => Promise<void>): Promise<number> {
  let last = performance.now();
  let gap = 0;
  let killed: Promise<void> | undefined;
  const end = performance.now() + 10_000;
  for (let n = 0; performance.now() < end; n++) {
    await client.put({ key: probeKey, value: Buffer.from(String(n)) });
    const now = performance.now();
    gap = Math.max(gap, now - last);
    last = now;
    if (n === 20) {
      killed = kill();
      // A failure is reported after the loop, and must not count as unhandled until then.
      killed.catch(() => undefined);
    }
    // A write that took far longer than usual shows that the failover is over.
    if (killed !== undefined && gap > 100 && n > 30) break;
    await sleep(probeIntervalMs);
  }
  await killed;
  return gap;
}

function printUsageHints(cluster: LocalCluster): void {
  const { nodes } = cluster;
  console.log(`\ndashboard: ${paint.bold(`http://${cluster.node(1).httpAddress}/ui/`)}`);
  const redisUrl = formatRedisUrl(nodes);
  if (redisUrl !== undefined) console.log(`Redis applications: ${paint.bold(redisUrl)}`);
  const redis = formatRedisCli(nodes);
  const commands = [
    ...listEndpointSetup(nodes, process.env),
    'npx quorate put greeting hello --ttl 60s',
    'npx quorate get greeting',
    ...(redis === undefined ? [] : [`${redis} get greeting`]),
    'npx quorate kv scan --prefix pkg:a --limit 5 --keys-only',
    'npx quorate cluster status',
  ];
  console.log('\nTry this in another terminal:');
  for (const command of commands) console.log(`  ${paint.bold(command)}`);
  console.log('\nserving until Ctrl-C');
}
