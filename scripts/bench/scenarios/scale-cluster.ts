/**
 * Measures unit costs on real local nodes: an idle group that still sends heartbeats, and the
 * failure of a node with many leaders.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { readCpuSeconds } from '../process-figures.js';
import { withSystem } from '../stores/compared-store.js';

export interface ScaleOptions {
  /** Number of shards, each replicated on all three nodes. */
  readonly groups: number;
  /** Duration of the heartbeat measurement. */
  readonly seconds: number;
}

const warmUpMs = 5000;
const clusterStartTimeoutMs = 180_000;

function startAwakeCluster(directory: string, shards: number): Promise<LocalCluster> {
  const flags = { 'log-level': 'warn', 'quiet-after-ms': '0' };
  const place = { directory, basePort: 0, startMsMax: clusterStartTimeoutMs, replicas: 3 };
  return LocalCluster.start({ nodes: 3, shards, flags, ...place });
}

/** Returns the total peer traffic that the nodes have sent. */
async function readPeerTraffic(cluster: LocalCluster): Promise<{ bytes: number; frames: number }> {
  const sent = { bytes: 0, frames: 0 };
  for (const { httpAddress } of cluster.nodes) {
    const text = await (await fetch(`http://${httpAddress}/metrics`)).text();
    const figure = (name: string): number =>
      Number(new RegExp(`^quorate_${name} (\\S+)$`, 'm').exec(text)?.[1] ?? Number.NaN);
    sent.bytes += figure('peer_frame_size_bytes_sum');
    sent.frames += figure('peer_frame_size_bytes_count');
  }
  return sent;
}

const sumCpuSeconds = (cluster: LocalCluster): number =>
  cluster.nodes.reduce((sum, { node }) => sum + readCpuSeconds(cluster.pid(node)), 0);

/**
 * Measures the heartbeat cost of idle groups with quiescence disabled. Then kills a node, which
 * leads a third of the groups, and measures the failover time.
 */
export async function measureScale({ groups, seconds }: ScaleOptions): Promise<void> {
  const start = (directory: string): Promise<LocalCluster> => startAwakeCluster(directory, groups);
  await withSystem(start, async (cluster) => {
    await sleep(warmUpMs);
    const [cpu, sent, started] = [
      sumCpuSeconds(cluster),
      await readPeerTraffic(cluster),
      performance.now(),
    ];
    await sleep(seconds * 1000);
    const now = await readPeerTraffic(cluster);
    const took = (performance.now() - started) / 1000;
    const usedPercent = ((sumCpuSeconds(cluster) - cpu) / took / 3) * 100;
    const bytes = (now.bytes - sent.bytes) / took / 3;
    const frames = (now.frames - sent.frames) / took / 3;
    console.log(
      `${groups} groups awake on each of 3 nodes, nothing to do: ${usedPercent.toFixed(1)} % of a ` +
        `core a node, ${(bytes / 1024).toFixed(0)} KiB and ${frames.toFixed(0)} frames a second sent by a ` +
        `node; ${(bytes / groups).toFixed(0)} bytes a second for each group`,
    );
    const led = (await cluster.status(1))?.groups.filter(({ role }) => role === 'leader').length;
    const killed = performance.now();
    await cluster.kill(1);
    await cluster.waitUntilReady(clusterStartTimeoutMs);
    const ms = performance.now() - killed;
    console.log(
      `a node that leads ${led ?? 0} groups is killed: all lead again after ${ms.toFixed(0)} ms`,
    );
  });
}
