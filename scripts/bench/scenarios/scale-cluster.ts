/**
 * Measures unit costs on real local nodes: an idle group that still sends heartbeats, the failure
 * of a node with many leaders, and the rebuild of a replica.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { MiB } from '../../../src/runtime/bytes.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { generateLoad } from '../load/load-process.js';
import { readCpuSeconds } from '../process-figures.js';

export interface ScaleOptions {
  /** Number of shards, each replicated on all three nodes. */
  readonly groups: number;
  /** Duration of the heartbeat measurement. */
  readonly seconds: number;
  /** MiB of 1 KiB values in the replica that is rebuilt. */
  readonly mib: number;
}

const warmUpMs = 5000;
const clusterStartTimeoutMs = 180_000;
const replicaRebuildTimeoutMs = 300_000;

async function withLocalCluster(
  options: { readonly nodes: number; readonly shards: number; readonly awake: boolean },
  run: (cluster: LocalCluster) => Promise<void>,
): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-scale-'));
  const { nodes, shards, awake } = options;
  const flags = { 'log-level': 'warn', ...(awake ? { 'quiet-after-ms': '0' } : {}) };
  const place = { directory, basePort: 0, startMsMax: clusterStartTimeoutMs, replicas: 3 };
  const cluster = await LocalCluster.start({ nodes, shards, flags, ...place });
  try {
    await run(cluster);
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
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
async function measureHeartbeatsAndFailover({ groups, seconds }: ScaleOptions): Promise<void> {
  await withLocalCluster({ nodes: 3, shards: groups, awake: true }, async (cluster) => {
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

/** Measures the move of one replica to a fourth node. */
async function measureReplicaRebuild({ mib }: ScaleOptions): Promise<void> {
  await withLocalCluster({ nodes: 4, shards: 1, awake: false }, async (cluster) => {
    const client = new QuorateClient({ endpoints: cluster.endpoints });
    try {
      const leader = (await cluster.leader(1)) ?? 1;
      const keys = mib * 1024;
      const load = { connections: 4, streams: 8, batch: 128, keys, valueBytes: 1024 } as const;
      const endpoints = [cluster.node(leader).clientAddress];
      const spec = { ...load, operation: 'put', endpoints, seconds: 300 } as const;
      await generateLoad({ ...spec, operationsMax: keys });
      const { shards } = await client.topology();
      const nodes = shards[0]?.nodes ?? [];
      const from = nodes.find((node) => node !== leader) ?? 0;
      const to = cluster.nodes.find(({ node }) => !nodes.includes(node))?.node ?? 0;
      const started = performance.now();
      await client.changeCluster({ kind: 'replaceReplica', shard: 1, from, to, nowMs: Date.now() });
      await cluster.waitFor('the replica is built anew', replicaRebuildTimeoutMs, async () => {
        const { operations } = await client.topology();
        return operations.every(({ state }) => state === 'done');
      });
      const seconds = (performance.now() - started) / 1000;
      const bytes = keys * (1024 + 16);
      console.log(
        `a replica with ${mib} MiB of 1 KiB values is built anew on another node, and the old one let go: ` +
          `${seconds.toFixed(1)} s, ${(bytes / MiB / seconds).toFixed(1)} MiB/s`,
      );
    } finally {
      client.close();
    }
  });
}

/** Runs the scale benchmark and prints the results. */
export async function measureScale(options: ScaleOptions): Promise<void> {
  await measureHeartbeatsAndFailover(options);
  await measureReplicaRebuild(options);
}
