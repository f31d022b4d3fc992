/** Starts a cluster of real processes for a test, and removes its data afterwards. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import type { Network } from '../../../src/testing/network/network.js';
import { QuorateClient } from '../../../src/client/index.js';
import { warmHosts } from './node-hosts.js';

export const shard = 1;

export interface Fixture {
  readonly cluster: LocalCluster;
  readonly client: QuorateClient;
  readonly directory: string;
}

/**
 * The election timeout is a second, which is longer than in production. The nodes share their cores
 * with other tests, and a leader that waits for a core must not lose its place.
 */
export const patientTimers = { 'election-ticks': '40' } as const;

export interface ClusterOptions {
  readonly nodes?: number;
  readonly shards?: number;
  /** The number of replicas of each shard. */
  readonly replicas?: number;
  /** If true, the nodes serve Redis clients. */
  readonly redis?: boolean;
  /** If true, the election timeout is as short as in production. Tests of elections set this. */
  readonly hasDefaultTimers?: boolean;
  /** If true, no node runs in a reused process. Tests of a process's start, memory or CPU time set this. */
  readonly hasFreshProcesses?: boolean;
  readonly flags?: Readonly<Record<string, string>>;
  /** Returns the environment variables that only one node gets. */
  readonly nodeEnvironment?: (node: number) => Readonly<Record<string, string>>;
  /** The path of the server entry point. Default: the current build. */
  readonly program?: string;
  /** The time limit for the start, if the cluster is unusually large. */
  readonly startMsMax?: number;
  /** The network between the nodes, if the test cuts links. */
  readonly network?: Network;
}

/** Returns the options of a cluster whose time runs five times slower, so that a script may take 150 s instead of 30. */
export function slowClockOptions(): ClusterOptions {
  const preload = new URL(`slow-clock.js?origin=${Date.now()}`, import.meta.url);
  return {
    hasDefaultTimers: true,
    nodeEnvironment: () => ({ NODE_OPTIONS: `--import=${preload.href}` }),
  };
}

export interface RunningCluster extends Fixture {
  /** Stops the cluster and removes its data. */
  stop(): Promise<void>;
}

/** Starts a cluster that several tests share. */
export async function startCluster(options: ClusterOptions): Promise<RunningCluster> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  const flags = { ...(options.hasDefaultTimers === true ? {} : patientTimers), ...options.flags };
  const removeData = (): void => {
    rmSync(directory, { recursive: true, force: true });
  };
  try {
    const cluster = await LocalCluster.start({
      nodes: 3,
      ...options,
      ...(options.hasFreshProcesses !== true && { launcher: warmHosts }),
      directory,
      basePort: 0,
      flags,
    });
    const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
    const stop = async (): Promise<void> => {
      client.close();
      await cluster.stop();
      removeData();
    };
    return { cluster, client, directory, stop };
  } catch (error) {
    removeData();
    throw error;
  }
}

/**
 * Runs a test with a new cluster, then stops the cluster and removes its data, even if the test
 * failed.
 */
export async function withCluster(
  options: ClusterOptions,
  run: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const running = await startCluster(options);
  try {
    await run(running);
  } finally {
    await running.stop();
  }
}

/**
 * Starts one cluster for the tests of the enclosing `describe`, and returns the function that runs a
 * test with it. Each test begins with all nodes running, but sees the keys of the earlier ones.
 */
export function shareCluster(
  options: ClusterOptions,
): (run: (fixture: Fixture) => Promise<void>) => Promise<void> {
  let running: RunningCluster | undefined;
  after(() => running?.stop());
  return async (run) => {
    running ??= await startCluster(options);
    const { cluster } = running;
    for (const id of cluster.ids) if (!cluster.isRunning(id)) cluster.startNode(id);
    await cluster.waitUntilReady(60_000);
    await run(running);
  };
}

export const bytes = (text: string): Uint8Array => Buffer.from(text, 'utf8');

export function text(value: Uint8Array | undefined): string | undefined {
  return value === undefined ? undefined : Buffer.from(value).toString('utf8');
}

/** Waits for the leader of a Raft group. On a busy machine, an election can begin at any time. */
export async function leaderOf(cluster: LocalCluster, group = shard): Promise<number> {
  let leader = 0;
  await cluster.waitFor(`group ${group} has a leader`, 30_000, async () => {
    leader = (await cluster.leader(group)) ?? 0;
    return leader !== 0;
  });
  return leader;
}

/** Finds the shard's leader and another node. They differ even if an election happens meanwhile. */
export async function findRoles(
  cluster: LocalCluster,
): Promise<{ leader: number; follower: number }> {
  const leader = await leaderOf(cluster);
  const follower = cluster.nodes.find((node) => node.node !== leader);
  if (follower === undefined) throw new Error('there is no follower');
  return { leader, follower: follower.node };
}

/** Finds a node that is not the shard's leader. */
export async function followerOf(cluster: LocalCluster): Promise<number> {
  return (await findRoles(cluster)).follower;
}

/**
 * Waits until all replicas of the shard have the same applied index and the same hash, and returns
 * that hash.
 */
export async function expectEqualReplicas({ cluster, client }: Fixture): Promise<string> {
  let hashes = new Set<string>();
  await cluster.waitFor('equal replica hashes', 20_000, async () => {
    const replies = await Promise.all(
      cluster.nodes.map((node) => client.replicaHash(node.clientAddress, { groupId: shard })),
    );
    hashes = new Set(replies.map((reply) => reply.hash));
    const indexes = new Set(replies.map((reply) => reply.appliedIndex));
    return hashes.size === 1 && indexes.size === 1;
  });
  return [...hashes].join();
}
