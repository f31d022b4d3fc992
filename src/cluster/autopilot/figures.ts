/**
 * The measurements on which the autopilot decides. They exist only in the memory of the metadata
 * leader, so a new leader starts its waiting times again. Missing figures prevent optional moves,
 * but never a repair.
 */
import type { SpaceFigures } from '../../meta/topology/placement.js';
import { getSetting } from '../../meta/topology/settings.js';
import type { Topology } from '../../meta/topology/topology.js';
import type { SlotWeights } from '../../slots/slot-weights.js';

export interface ShardFigures {
  readonly bytes: number;
  /** The number of hash slots that the shard served, which shows whether the figures are current. */
  readonly slotCount: number;
}

export interface ClusterFigures extends SpaceFigures {
  /** The time of the sample, in Unix milliseconds. */
  readonly wallMs: number;
  readonly shards: ReadonlyMap<number, ShardFigures>;
  /** The size of each slot of the shards that `listShardsNeedingSlots` has named, by shard id. */
  readonly slotSizes: ReadonlyMap<number, SlotWeights>;
  /** The time for which no node has been busy. */
  readonly calmMs: number;
  /** The nodes that keep disconnecting and returning. */
  readonly flappingNodes: readonly number[];
}

/** Returns true if a node is known to be below its reserve, where it refuses snapshots. */
export function isDiskFull(figures: ClusterFigures | undefined, node: number): boolean {
  const disk = figures?.nodes.get(node);
  return disk !== undefined && disk.freeBytes < disk.reserveBytes;
}

export interface WaitingTimes {
  /** How long all nodes must be up, and how long a disk may take to reclaim space: 10 minutes. */
  readonly stableMs: number;
  /** The window of the moving average of a node's load: 30 minutes. */
  readonly averageMs: number;
  /** The pause after a failed action, and the window in which flapping is counted: an hour. */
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
  const node = topology.nodes.find(({ id, state }) => state === 'up' && !figures.nodes.has(id));
  if (node !== undefined) return `node ${node.id}`;
  const counts = new Map<number, number>();
  for (const { shard, first, last } of topology.slots)
    counts.set(shard, (counts.get(shard) ?? 0) + last - first + 1);
  const shard = topology.shards.find(
    ({ id }) => figures.shards.get(id)?.slotCount !== (counts.get(id) ?? 0),
  );
  return shard && `shard ${shard.id}`;
}
