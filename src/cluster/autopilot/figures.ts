/**
 * The measurements on which the autopilot decides. They exist only in the memory of the metadata
 * leader, so a new leader starts its waiting times again. Missing figures prevent optional moves,
 * but never a repair.
 */
import type { SpaceFigures } from '../../meta/topology/placement.js';
import { getSetting } from '../../meta/topology/settings.js';
import type { Topology } from '../../meta/topology/topology.js';
import { listVotingNodes } from '../../meta/topology/readers.js';
import type { SlotWeights } from '../../slots/slot-weights.js';

export interface ShardFigures {
  /** The uncompressed size, which decides on splits and merges. */
  readonly bytes: number;
  /** The disk space that a new replica needs. */
  readonly diskBytes: number;
  /**
   * The number of hash slots that the shard served when it was measured. If the slot map has
   * another number, the figures are stale.
   */
  readonly slotCount: number;
}

export interface ClusterFigures extends SpaceFigures {
  /** The time of the sample, in Unix milliseconds. */
  readonly wallMs: number;
  readonly shards: ReadonlyMap<number, ShardFigures>;
  /** The size of each slot of the shards that `listShardsNeedingSlots` has named, by shard id. */
  readonly slotSizes: ReadonlyMap<number, SlotWeights>;
  /**
   * The time since a node was last busy, as sampler.ts defines it. Merges wait until it reaches the
   * setting `mergeAfterMs`.
   */
  readonly calmMs: number;
  /** The nodes that keep disconnecting and returning. */
  readonly flappingNodes: readonly number[];
}

/**
 * Returns true if a node's free disk space is known to be below its reserve. Such a node refuses
 * snapshots.
 */
export function isDiskFull(figures: ClusterFigures | undefined, node: number): boolean {
  const disk = figures?.nodes.get(node);
  return disk !== undefined && disk.freeBytes < disk.reserveBytes;
}

export interface WaitingTimes {
  /**
   * The time that all nodes must be up before an optional move, which is also the time that a disk
   * gets to reclaim space. The default is 10 minutes.
   */
  readonly stableMs: number;
  /** The window of the moving average of a node's load. The default is 30 minutes. */
  readonly averageMs: number;
  /**
   * The pause after a failed action, which is also the window in which a node's reconnections are
   * counted. The default is an hour.
   */
  readonly backoffMs: number;
}

/** Derives the waiting times from `spreadAfterMs`, so that one setting sets the pace. */
export function getWaitingTimes({ settings }: Topology): WaitingTimes {
  const stableMs = getSetting(settings, 'spreadAfterMs');
  return { stableMs, averageMs: 3 * stableMs, backoffMs: 6 * stableMs };
}

/** Names a node or shard whose figures are missing, or are from before a migration or a restore. */
export function findMissingFigures(
  topology: Topology,
  figures: ClusterFigures,
): string | undefined {
  const node = listVotingNodes(topology).find(
    ({ id, state }) => state === 'up' && !figures.nodes.has(id),
  );
  if (node !== undefined) return `node ${node.id}`;
  const counts = new Map<number, number>();
  for (const { shard, first, last } of topology.slots)
    counts.set(shard, (counts.get(shard) ?? 0) + last - first + 1);
  const shard = topology.shards.find(
    ({ id }) => figures.shards.get(id)?.slotCount !== (counts.get(id) ?? 0),
  );
  return shard && `shard ${shard.id}`;
}
