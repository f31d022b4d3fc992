/**
 * Restores a backup into a new cluster by reusing slot migration, with the backup as the source.
 * The new shards start without slots, and each imports its slots as a migration target does (see
 * docs/internals/slot-migration.md). The shards store the progress of each slot, so a restore can be killed and
 * repeated. A slot serves requests as soon as it is complete.
 */
import type { InitClusterRequest, TopologyReply } from '../../../proto/messages.js';
import { KvError, type QuorateClient } from '../../client/index.js';
import { decodeClusterLevel, featureTable } from '../../config/level.js';
import { MiB } from '../../runtime/bytes.js';
import { groupBy, splitIntoChunks, sumBy } from '../../runtime/collections.js';
import { slotCount, type Slot } from '../../slots/slot.js';
import { UsageError } from '../../runtime/command-errors.js';
import { parsePointName } from '../points/materialize.js';
import type { BackupRepository } from '../format/repository.js';
import { findHashSlot, type Manifest, type ManifestSlot } from '../format/manifest.js';
import { runWorkers } from '../../runtime/parallel.js';
import { ShardImport, type HashSlotData } from './shard-import.js';
import { addTotals, emptyTotals } from '../format/records.js';

/** The number of neighbouring slots of a shard that one worker imports sequentially. */
const slotsPerBatch = 1024;
const concurrentBatches = 8;
/**
 * With `auto`, the shards get at most this much data on average. It is half of the default size at which
 * the autopilot splits a shard, so that restored data is not copied again at once.
 */
const autoShardBytesMax = 4096 * MiB;

export interface RestoreOptions {
  /** The client addresses of the new cluster's nodes. */
  readonly endpoints: readonly string[];
  readonly shards: number | 'auto';
  readonly replicas: number;
  /** Called once the cluster exists, before this attempt imports its first slot. */
  readonly beforeImport?: (topology: TopologyReply) => Promise<void>;
  readonly onProgress?: (progress: { readonly slots: number; readonly bytes: number }) => void;
}

/**
 * Creates the cluster and imports all slots. Rejects with UsageError if the cluster holds other
 * data.
 */
export async function restoreBackup(
  client: QuorateClient,
  repository: BackupRepository,
  manifest: Manifest,
  options: RestoreOptions,
): Promise<TopologyReply> {
  const topology = await createCluster(client, manifest, options);
  const level = decodeClusterLevel(topology.level);
  const needs =
    manifest.needsLevel6 === true
      ? featureTable.leasedValues.level
      : manifest.hasStreams === true
        ? featureTable.streams.level
        : 0;
  if (level < needs)
    throw new UsageError(
      `backup ${manifest.id} has records that need cluster level ${needs}, and the new cluster has level ${level}: ` +
        'start nodes of this version with empty data directories',
    );
  await options.beforeImport?.(topology);
  const homes = groupByHashSlot(manifest);
  let [slots, bytes] = [0, 0];
  const onDone = (done: readonly HashSlotData[]): void => {
    slots += done.length;
    for (const { totals } of done) bytes += totals.bytes;
    options.onProgress?.({ slots, bytes });
  };
  await forEachSlotBatch(topology, homes, (shardId, batch) =>
    new ShardImport({ client, shardId, level, repository, manifest, onDone }).run(batch),
  );
  return topology;
}

/** Divides the slots into batches that each belong to one shard, and runs several batches at a time. */
export function forEachSlotBatch<T extends { readonly slot: Slot }>(
  topology: TopologyReply,
  slots: readonly T[],
  run: (shardId: number, batch: readonly T[]) => Promise<void>,
): Promise<void> {
  const owners = new Uint32Array(slotCount);
  for (const { shardId, first, last } of topology.slots) owners.fill(shardId, first, last + 1);
  const byShard = groupBy(slots, ({ slot }) => owners[slot]);
  const batches = topology.shards.flatMap(({ shardId }) =>
    Array.from(splitIntoChunks(byShard.get(shardId) ?? [], slotsPerBatch), (batch, n) => ({
      shardId,
      batch,
      n,
    })),
  );
  // The batches of the shards are interleaved, so that all shards work concurrently.
  const interleaved = batches.toSorted((a, b) => a.n - b.n);
  return runWorkers(concurrentBatches, interleaved, async (own) => {
    for (const { shardId, batch } of own) await run(shardId, batch);
  });
}

/**
 * Creates the cluster with shards that own no slots yet, unless an earlier restore attempt has done
 * so.
 */
export async function createCluster(
  client: QuorateClient,
  manifest: Manifest,
  options: RestoreOptions,
): Promise<TopologyReply> {
  const layout = await planCluster(client, manifest, options);
  return initCluster(client, { ...layout, restoring: manifest.id });
}

/** Returns the layout of a new cluster for a backup. Rejects with UsageError if the nodes have its cluster id. */
export async function planCluster(
  client: Pick<QuorateClient, 'status'>,
  manifest: Manifest,
  { endpoints, shards, replicas }: RestoreOptions,
): Promise<InitClusterRequest> {
  await rejectSameClusterId(client, manifest, endpoints);
  const bytes = sumBy(manifest.slots, (slot) => slot.bytes);
  const autoShardsMin = Math.max(1, Math.ceil(bytes / autoShardBytesMax));
  const count = shards === 'auto' ? { shards: 0, autoShardsMin } : { shards };
  return { ...count, replicas };
}

/**
 * Initializes the cluster. Repeating the same request changes nothing, so an interrupted restore
 * can continue.
 */
async function initCluster(
  client: QuorateClient,
  request: InitClusterRequest,
): Promise<TopologyReply> {
  try {
    return await client.initCluster(request);
  } catch (error) {
    if (!(error instanceof KvError) || error.code !== 'KV_INVALID') throw error;
    const { version, clusterId, restoredFrom } = await client.topology();
    // No cluster exists, so the request itself was invalid, and the original error explains why.
    if (version === 0) throw error;
    // The message names the point, because the operator may not know which one the first attempt chose.
    const point = parsePointName(restoredFrom ?? '');
    const source = point === undefined ? 'the same backup,' : `--point ${point} and the same`;
    throw new UsageError(
      `cluster '${clusterId}' exists already, and was not created by this restore: to continue an interrupted one, name ` +
        `${source} --shards and --replicas; otherwise start nodes with empty data directories`,
      { cause: error },
    );
  }
}

/**
 * Rejects nodes that have the backup's cluster id, because clients and session tokens of the old
 * cluster would mistake the new one for it.
 */
async function rejectSameClusterId(
  client: Pick<QuorateClient, 'status'>,
  { clusterId }: Manifest,
  endpoints: readonly string[],
): Promise<void> {
  const status = await Promise.any(endpoints.map((endpoint) => client.status(endpoint))).catch(
    (error: unknown) => {
      throw error instanceof AggregateError ? error.errors[0] : error;
    },
  );
  if (status.clusterId !== clusterId) return;
  throw new UsageError(
    `the nodes have the cluster id of the backup, '${clusterId}': start them with another --cluster-id and empty data ` +
      'directories, so that no client mistakes the new cluster for the old one',
  );
}

/**
 * Returns the data to import for each hash slot. Pinned keys, which had slots of their own, go back
 * into their hash slot.
 */
export function groupByHashSlot({ slots }: Manifest): readonly HashSlotData[] {
  const groups = groupBy(slots, findHashSlot);
  return Array.from({ length: slotCount }, (_, slot) => {
    const parts = groups.get(slot) ?? [];
    const highest = (getNumber: (part: ManifestSlot) => number): number =>
      Math.max(0, ...parts.map(getNumber));
    return {
      slot: slot as Slot,
      change: highest(({ change }) => change),
      logTimeMs: highest(({ logTimeMs }) => logTimeMs),
      totals: parts.reduce(addTotals, emptyTotals),
      chains: parts,
    };
  });
}
