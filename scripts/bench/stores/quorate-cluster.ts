/** Starts Quorate clusters for the comparison benchmarks. */
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { createCodec } from '../../../proto/definitions.js';
import type { GetRequest, PutRequest } from '../../../proto/messages.js';
import { LocalCluster, type LocalClusterOptions } from '../../../src/testing/local-cluster.js';
import { timeoutMsMax } from '../../../src/client/client-options.js';
import { QuorateClient, slotOf } from '../../../src/client/index.js';
import { enumerateKeys, writeKey, type KeySource } from '../load/key-space.js';
import type { LoadStats } from '../load/load-stats.js';
import { runUnaryLoad } from '../load/unary-load.js';
import { buildProbeOptions, takeLoopDelay } from '../loop-delay.js';
import type { ComparedStore, ComparedSystem, Follower } from './compared-store.js';

const putRequestCodec = createCodec<PutRequest>('quorate.v1.PutRequest');
const getRequestCodec = createCodec<GetRequest>('quorate.v1.GetRequest');

export const quorateMethods = {
  putPath: '/quorate.v1.KV/Put',
  getPath: '/quorate.v1.KV/Get',
  encodePutRequest: (key, value) => putRequestCodec.encode({ key, value }),
  encodeGetRequest: (key) => getRequestCodec.encode({ key }),
} satisfies Partial<ComparedStore>;

type ClusterOptions = Pick<
  LocalClusterOptions,
  'flags' | 'program' | 'execArguments' | 'environment' | 'shards' | 'redis' | 'network'
>;

export interface QuorateOptions extends ClusterOptions {
  /** The entry point of the client library. Default: the library of this build. */
  readonly library?: string;
}

export interface ProbedCluster {
  readonly cluster: LocalCluster;
  readonly system: ComparedSystem;
}

/** Starts three nodes with the probe for event loop delay. */
export async function startProbedCluster(
  directory: string,
  { flags, execArguments = [], environment, ...options }: ClusterOptions,
  launch = (all: LocalClusterOptions): Promise<LocalCluster> => LocalCluster.start(all),
): Promise<ProbedCluster> {
  const probe = buildProbeOptions(directory);
  const cluster = await launch({
    ...options,
    nodes: 3,
    directory: join(directory, 'quorate'),
    basePort: 0,
    flags: { 'log-level': 'warn', ...flags },
    execArguments: [...probe.execArguments, ...execArguments],
    environment: { ...probe.environment, ...environment },
  });
  const pids = cluster.ids.map((node) => cluster.pid(node) ?? 0);
  return {
    cluster,
    system: {
      pids,
      takeLoopDelay: () => takeLoopDelay(directory, pids),
      stop: () => cluster.stop(),
    },
  };
}

async function importClientClass(library: string | undefined): Promise<typeof QuorateClient> {
  if (library === undefined) return QuorateClient;
  // Every release exports this class, with the methods that the benchmarks call.
  const exports = (await import(pathToFileURL(library).href)) as {
    readonly QuorateClient: typeof QuorateClient;
  };
  return exports.QuorateClient;
}

/** Picks a node that does not lead the first shard. */
async function findFollower(cluster: LocalCluster, client: QuorateClient): Promise<Follower> {
  const [leaders, { slots }] = await Promise.all([cluster.leaders(), client.topology()]);
  const node = cluster.ids.find((id) => id !== leaders.get(1)) ?? 1;
  const ledRanges = slots.filter(({ shardId }) => leaders.get(shardId) === node);
  return {
    address: cluster.node(node).clientAddress,
    forwardsKey: (key) => {
      const slot = slotOf(key);
      return !ledRanges.some(({ first, last }) => first <= slot && slot <= last);
    },
  };
}

/** Runs unary puts on 64 connections with the longest deadline, and rejects if any of them fails. */
export async function runPuts(
  addresses: readonly string[],
  streams: number,
  nextKey: KeySource,
  writeOwnKey = writeKey,
): Promise<LoadStats> {
  const stats = await runUnaryLoad({
    addresses,
    operation: 'put',
    path: quorateMethods.putPath,
    encodeRequest: quorateMethods.encodePutRequest,
    connections: 64,
    streams,
    nextKey,
    writeKey: writeOwnKey,
    timeoutMs: timeoutMsMax,
  });
  if (stats.failures > 0) throw new Error(`${stats.failures} puts failed`);
  return stats;
}

/** Sums the keys of all shards. The replica with the most keys has applied every acknowledged put. */
export async function countKeys(cluster: LocalCluster): Promise<number> {
  const counts = new Map<number, number>();
  for (const { groups } of await cluster.statuses())
    for (const { kind, groupId, keys } of groups)
      if (kind === 'shard') counts.set(groupId, Math.max(keys, counts.get(groupId) ?? 0));
  return [...counts.values()].reduce((sum, keys) => sum + keys, 0);
}

export async function startQuorate(
  directory: string,
  { library, ...options }: QuorateOptions = {},
): Promise<ComparedStore> {
  const Client = await importClientClass(library);
  return connectGrpcStore(await startProbedCluster(directory, options), Client);
}

export async function connectGrpcStore(
  { cluster, system }: ProbedCluster,
  Client = QuorateClient,
): Promise<ComparedStore> {
  // With the longest deadline, queueing shows as latency, not as failure.
  const client = new Client({
    endpoints: cluster.endpoints,
    timeoutMs: timeoutMsMax,
  });
  const leader = (await cluster.leader(1)) ?? 1;
  const others = cluster.nodes.filter(({ node }) => node !== leader);
  return {
    ...system,
    library: client,
    addresses: [cluster.node(leader), ...others].map(({ clientAddress }) => clientAddress),
    ...quorateMethods,
    // The client library must not load the keys, because its sessions would expire during a round.
    loadKeys: async (count) => {
      await runPuts(cluster.endpoints, 16, enumerateKeys(count));
    },
    findFollower: () => findFollower(cluster, client),
    countInserts: () => countKeys(cluster),
    stop: async () => {
      client.close();
      await system.stop();
    },
  };
}
