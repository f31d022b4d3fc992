/** Reads the sizes of disks and shards from status replies. Nodes of earlier releases report neither. */
import type { GroupStatusMessage, StatusReply } from '../../proto/messages.js';
import type { GroupOverview } from './overview.js';

/** A replica counts as complete if it has this share of the data of the shard's largest replica. */
const completeShareMin = 0.9;

/** Returns the used share of a node's disk, from 0 to 1, after it has received `addedBytes`. */
export function findDiskUsage(reply: StatusReply | undefined, addedBytes = 0): number | undefined {
  if (!reply?.diskSizeBytes) return undefined;
  return (reply.diskSizeBytes - reply.diskFreeBytes + addedBytes) / reply.diskSizeBytes;
}

/**
 * Returns a node's disk usage in percent. It rounds up like `df`, so that a disk above a limit
 * never appears to be at the limit.
 */
export function findDiskPercent(reply: StatusReply | undefined): number | undefined {
  if (!reply?.diskSizeBytes) return undefined;
  return Math.ceil((100 * (reply.diskSizeBytes - reply.diskFreeBytes)) / reply.diskSizeBytes);
}

/** Returns the size of a shard's data according to its leader. */
export function findShardBytes({ leader }: GroupOverview): number | undefined {
  if (leader?.status.kind !== 'shard') return undefined;
  const { bytes = 0, keys } = leader.status;
  // Protobuf decodes a missing size as 0, which cannot be the size of a shard with keys.
  return bytes === 0 && keys > 0 ? undefined : bytes;
}

/** Returns the disk space of a replica. Release 0.4.0 reports only the uncompressed size. */
export function getReplicaDiskBytes({ bytes = 0, diskBytes = 0 }: GroupStatusMessage): number {
  return diskBytes || bytes;
}

/**
 * Estimates the disk space that a new replica of a shard needs (D585). That is the space of the
 * smallest complete replica, because the others are larger only by data that awaits compaction.
 */
export function estimateCopyBytes(replicas: readonly GroupStatusMessage[]): number {
  const usable = replicas.filter(({ restoring }) => !restoring);
  const bytesMin = completeShareMin * Math.max(...usable.map(({ bytes = 0 }) => bytes));
  const sizes = usable.filter(({ bytes = 0 }) => bytes >= bytesMin).map(getReplicaDiskBytes);
  return sizes.length === 0 ? 0 : Math.min(...sizes);
}
