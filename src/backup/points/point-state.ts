/**
 * Converts between the full state of a cluster at a restore point, and the differences from the
 * previous point, which the point's file stores.
 */
import assert from 'node:assert/strict';
import { isDeepStrictEqual } from 'node:util';
import { sumBy } from '../../runtime/collections.js';
import type { Configuration } from '../format/configuration.js';
import { findHashSlot } from '../format/manifest.js';
import type { NewPoint, Point } from '../format/point-file.js';
import { isSameSlotState, type PointSlot } from '../format/slot-table.js';
import type { WrittenRuns } from './sorted-runs.js';

/** Everything about the cluster at a point, except for its records. */
export interface PointState {
  readonly point: Point;
  /** All slots that were ever written, by number. */
  readonly slots: ReadonlyMap<number, PointSlot>;
  readonly configuration: Configuration | undefined;
}

/** Describes the cut of a new point. `slots` and `configuration` are complete, whether changed or not. */
export interface PointCut
  extends
    Pick<Point, 'number' | 'clusterId' | 'identity' | 'takenMs' | 'cutEndMs' | 'intervalMs'>,
    Pick<Point, 'lastDamageMs' | 'checkedMs' | 'suspectSinceMs'>,
    Pick<Point, 'shards' | 'slots' | 'copiedSlots' | 'configuration'> {
  /** True if the point lists all slots. This is required if a backup uses the same cut. */
  readonly isCheckpoint: boolean;
}

/** Builds the point that follows `previous`. Without `previous`, the point restarts the log. */
export function buildPoint(
  previous: PointState | undefined,
  { isCheckpoint, configuration, ...cut }: PointCut,
  runs: WrittenRuns,
): NewPoint {
  assert(previous === undefined || cut.number === previous.point.number + 1);
  const base = isCheckpoint ? undefined : previous;
  const present = new Set(cut.slots.map(({ slot }) => slot));
  const removed = [...(previous?.slots.values() ?? [])].filter(({ slot }) => !present.has(slot));
  const copied = new Set(cut.copiedSlots);
  const changed = cut.slots.filter((each) => {
    const before = base?.slots.get(each.slot);
    return copied.has(each.slot) || !isSameSlotState(each, before) || each.sum !== before?.sum;
  });
  const changedHashSlots = new Set([...changed, ...removed].map(findHashSlot));
  const hasNewConfiguration =
    configuration !== undefined && !isDeepStrictEqual(configuration, base?.configuration);
  return {
    ...cut,
    ...runs,
    ...(previous !== undefined && { previousHash: previous.point.hash }),
    ...(hasNewConfiguration && { configuration }),
    checkpoint: base?.point.checkpoint ?? cut.number,
    configurationPoint:
      base === undefined || hasNewConfiguration ? cut.number : base.point.configurationPoint,
    keys: sumBy(cut.slots, ({ keys }) => keys),
    packBytes: sumBy(runs.packs, ({ bytes }) => bytes),
    slots: cut.slots.filter((slot) => changedHashSlots.has(findHashSlot(slot))),
    removedSlots: removed.map(({ slot }) => slot),
  };
}

/** Returns the state at `point`, given the state at the previous point. A checkpoint needs none. */
export function applyPoint(previous: PointState | undefined, point: Point): PointState {
  const isCheckpoint = point.checkpoint === point.number;
  assert(isCheckpoint || previous?.point.hash === point.previousHash, 'a point was skipped');
  const base = isCheckpoint ? undefined : previous;
  const slots = new Map(base?.slots);
  for (const slot of point.removedSlots) slots.delete(slot);
  for (const slot of point.slots) slots.set(slot.slot, slot);
  return { point, slots, configuration: point.configuration ?? base?.configuration };
}

/** Returns the log time that the shard of `slot` had at a point. */
export function findLogTimeMs({ shards }: Point, slot: PointSlot): number {
  const position = shards.find(({ shard }) => shard === slot.shard);
  assert(position !== undefined, 'a point lacks the position of a shard');
  return position.logTimeMs;
}
