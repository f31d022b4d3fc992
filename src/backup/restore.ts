/**
 * Restores a backup into a new cluster, as a migration whose source is the backup. The cluster is
 * created without slots, and each shard imports its slots with the steps of a migration target (see
 * docs/architecture.md). The slot states record the progress, so a restore can be killed and repeated. A
 * slot serves requests as soon as it is complete.
 */
import type { InitClusterRequest, TopologyReply } from '../../proto/messages.js';
import { KvError, type QuorateClient } from '../client/index.js';
import { slotCount, type Slot } from '../slots/slot.js';
import { UsageError } from '../command-errors.js';
import type { BackupFolder } from './repository.js';
import { groupBy, homeOf, type Manifest, type StoredSlot } from './manifest.js';
import { inParallel } from './parallel.js';
import { ShardImport, type SavedHome } from './shard-import.js';
import { addContent, noContent } from './records.js';

/** The number of neighbouring slots of a shard that one worker imports sequentially. */
const runSlots = 1024;
const runsAtOnce = 8;

export interface RestoreOptions {
  /** The client addresses of the new cluster's nodes. */
  readonly endpoints: readonly string[];
  readonly shards: number;
  readonly replicas: number;
  readonly onProgress?: (progress: { readonly slots: number; readonly bytes: number }) => void;
}

/**
 * Creates the cluster and imports all slots. Rejects with UsageError if the cluster holds other
 * data.
 */
export async function restoreBackup(
  client: QuorateClient,
  folder: BackupFolder,
  manifest: Manifest,
  options: RestoreOptions,
): Promise<TopologyReply> {
  const topology = await createCluster(client, manifest, options);
  const homes = homesOf(manifest);
  let [slots, bytes] = [0, 0];
  const onDone = (done: readonly SavedHome[]): void => {
    slots += done.length;
    for (const { content } of done) bytes += content.bytes;
    options.onProgress?.({ slots, bytes });
  };
  const runs = topology.shards.flatMap(({ shardId }) => {
    const own = topology.slots.filter((range) => range.shardId === shardId);
    const ofShard = own.flatMap(({ first, last }) => homes.slice(first, last + 1));
    return Array.from({ length: Math.ceil(ofShard.length / runSlots) }, (_, n) => ({
      shardId, n,
      homes: ofShard.slice(n * runSlots, (n + 1) * runSlots),
    }));
  });
  // Interleave the batches of the shards, so that all shards import concurrently.
  const inTurn = runs.toSorted((a, b) => a.n - b.n);
  await inParallel(runsAtOnce, inTurn, async (own) => {
    for (const { shardId, homes: some } of own)
      await new ShardImport({ client, shardId, folder, manifest, onDone }).run(some);
  });
  return topology;
}

/** Creates the cluster without slots, unless an earlier attempt has done so. */
export async function createCluster(
  client: QuorateClient,
  manifest: Manifest,
  { endpoints, shards, replicas }: RestoreOptions,
): Promise<TopologyReply> {
  await refuseSameId(client, manifest, endpoints);
  return newCluster(client, { shards, replicas, restoring: manifest.id });
}

/**
 * Initializes the cluster. Repeating the same request changes nothing, so an interrupted restore
 * can continue.
 */
async function newCluster(
  client: QuorateClient,
  request: Required<InitClusterRequest>,
): Promise<TopologyReply> {
  try {
    return await client.initCluster(request);
  } catch (error) {
    if (!(error instanceof KvError) || error.code !== 'KV_INVALID') throw error;
    const { version, clusterId } = await client.topology();
    // No cluster exists, so the request itself was invalid, and the original error explains why.
    if (version === 0) throw error;
    throw new UsageError(
      `cluster '${clusterId}' exists already, and was not created by this restore: to continue an interrupted one, name ` +
        'the same backup, --shards and --replicas; otherwise start nodes with empty data directories',
      { cause: error },
    );
  }
}

/**
 * Rejects nodes that have the backup's cluster id, because clients and session tokens of the old
 * cluster would mistake the new one for it.
 */
async function refuseSameId(
  client: QuorateClient,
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

/** Returns the data to import for each hash slot: its own records and those of its pins. */
function homesOf({ slots }: Manifest): readonly SavedHome[] {
  const groups = groupBy(slots, homeOf);
  return Array.from({ length: slotCount }, (_, slot) => {
    const parts = groups.get(slot) ?? [];
    const highest = (numberOf: (part: StoredSlot) => number): number =>
      Math.max(0, ...parts.map(numberOf));
    return {
      slot: slot as Slot,
      change: highest(({ change }) => change),
      logTimeMs: highest(({ logTimeMs }) => logTimeMs),
      content: parts.reduce(addContent, noContent),
      places: parts.flatMap(({ places }) => places),
    };
  });
}
