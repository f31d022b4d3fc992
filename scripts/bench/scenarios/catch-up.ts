/**
 * Measures follower catch-up. One of three nodes misses 1 GiB of a shard's data, and rejoins under
 * 4 MiB/s of writes. It should need one snapshot and cause no election.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Ballast, ballastValueBytes } from '../../../jepsen/ballast.js';
import type { GroupStatusMessage } from '../../../proto/messages.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { LocalCluster, type LocalNode } from '../../../src/testing/local-cluster.js';
import { printTable } from '../../../src/cli/output.js';
import { QuorateClient } from '../../../src/client/index.js';

const benchmarkShardId = 1;
const fullScaleDataMib = 1024;
const writtenMibPerSecond = 4;
const catchUpTimeoutMs = 900_000;
const pollIntervalMs = 250;
const healthProbeIntervalMs = 20;

/**
 * Runs the benchmark and prints the results. Sets exit code 1 unless there was exactly one snapshot
 * and no election.
 */
export async function measureCatchUp({ scale }: { readonly scale: number }): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-catch-up-'));
  const flags = { 'log-level': 'warn' };
  const cluster = await LocalCluster.start({ nodes: 3, directory, basePort: 0, flags });
  const leader = (await cluster.leader(benchmarkShardId)) ?? 1;
  const away = cluster.nodes.findLast(({ node }) => node !== leader)?.node ?? 0;
  const client = new QuorateClient({ endpoints: [cluster.node(leader).clientAddress] });
  try {
    const mib = Math.ceil(fullScaleDataMib * scale);
    await cluster.terminate(away);
    const ballast = new Ballast(client, 'key-', mib);
    await ballast.fill();
    process.stderr.write(`${mib} MiB are loaded; node ${away} returns\n`);
    const { seconds, snapshots, elections, stallMs } = await restartFollowerAndMeasure(
      cluster,
      away,
      ballast,
    );
    printTable(
      ['figure', 'measured'],
      [
        ['size of the shard', `${mib} MiB in values of ${ballastValueBytes / KiB} KiB`],
        ['writes meanwhile', `${(ballast.steady.bytes / MiB / seconds).toFixed(1)} MiB/s`],
        ['failed writes', String(ballast.steady.failures)],
        ['snapshots sent', String(snapshots)],
        ['elections', String(elections)],
        ['start until caught up', `${seconds.toFixed(1)} s`],
        ['longest stall of a serving node', `${stallMs.toFixed(0)} ms`],
      ],
    );
    if (snapshots !== 1 || elections > 0) process.exitCode = 1;
  } finally {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

async function restartFollowerAndMeasure(
  cluster: LocalCluster,
  away: number,
  ballast: Ballast,
): Promise<Record<'seconds' | 'snapshots' | 'elections' | 'stallMs', number>> {
  const serving = cluster.nodes.filter(({ node }) => node !== away);
  const before = await readSnapshotAndTermCounts(serving);
  const done = new AbortController();
  const startMs = performance.now();
  cluster.startNode(away);
  const caughtUp = waitForCatchUp(cluster, away, serving).finally(() => {
    done.abort();
  });
  const [stalls] = await Promise.all([
    Promise.all(serving.map((node) => measureLongestStall(node, done.signal))),
    ballast.overwrite(writtenMibPerSecond, done.signal),
    caughtUp,
  ]);
  const seconds = (performance.now() - startMs) / 1000;
  const after = await readSnapshotAndTermCounts(serving);
  return {
    seconds,
    stallMs: Math.max(...stalls),
    snapshots: after.snapshots - before.snapshots,
    elections: after.terms - before.terms,
  };
}

/**
 * Waits until the restarted node has applied everything that was committed one poll interval
 * earlier.
 */
async function waitForCatchUp(
  cluster: LocalCluster,
  away: number,
  serving: readonly LocalNode[],
): Promise<void> {
  const replicaOn = async (node: number): Promise<GroupStatusMessage | undefined> =>
    (await cluster.status(node))?.groups.find(({ groupId }) => groupId === benchmarkShardId);
  await cluster.waitFor(`node ${away} has caught up`, catchUpTimeoutMs, async () => {
    const others = await Promise.all(serving.map(({ node }) => replicaOn(node)));
    const committed = Math.max(...others.map((other) => other?.commitIndex ?? Infinity));
    await sleep(pollIntervalMs);
    const own = await replicaOn(away);
    return own?.restoring === false && own.appliedIndex >= committed;
  });
}

/** Measures the longest event loop stall of a node, as the slowest response to `/healthz`. */
async function measureLongestStall(
  { httpAddress }: LocalNode,
  signal: AbortSignal,
): Promise<number> {
  let longestMs = 0;
  while (!signal.aborted) {
    const sinceMs = performance.now();
    await (await fetch(`http://${httpAddress}/healthz`)).text();
    longestMs = Math.max(longestMs, performance.now() - sinceMs);
    await sleep(healthProbeIntervalMs);
  }
  return longestMs;
}

/**
 * Returns the number of snapshots sent for the shard, and the sum of the Raft terms of the shard
 * and the metadata group. A higher sum indicates an election.
 */
async function readSnapshotAndTermCounts(
  nodes: readonly LocalNode[],
): Promise<{ readonly snapshots: number; readonly terms: number }> {
  const pages = await Promise.all(
    nodes.map(async ({ httpAddress }) => (await fetch(`http://${httpAddress}/metrics`)).text()),
  );
  const read = (name: string, group: number): number[] =>
    pages.map((page) =>
      Number(
        new RegExp(`^quorate_shard_${name}\\{shard="${group}"\\} (\\S+)`, 'm').exec(page)?.[1],
      ),
    );
  return {
    snapshots: read('snapshots_sent_total', benchmarkShardId).reduce((sum, count) => sum + count),
    terms: Math.max(...read('term', 0)) + Math.max(...read('term', benchmarkShardId)),
  };
}
