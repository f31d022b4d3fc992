/**
 * Plans a slot rebalance, so that each shard holds data in proportion to its weight. Usually that
 * means proportional numbers of slots, and otherwise rebalance-bytes.ts plans by size. The plan moves
 * as few slots as possible, in few ranges, and never a slot that is already migrating. For example,
 * adding a fourth shard to three equal ones moves a quarter of the slots. The functions are pure.
 */
import { groupBy, sumBy } from '../runtime/collections.js';
import { slotCount } from '../slots/slot.js';
import {
  countSlots,
  mergeSpans,
  intersectRanges,
  iterateSlots,
  takeSlots,
  subtractSpans,
  type SlotSpan,
} from '../slots/slot-spans.js';
import {
  negligibleBytes,
  sizeTolerance,
  sumWeights,
  type SlotWeights,
} from '../slots/slot-weights.js';
import { planMovesBySize } from './rebalance-bytes.js';
import type { SlotMove } from './commands/migration-commands.js';
import { listOpenMigrations } from './topology/migrations.js';
import { hashSlotOfPin, isPinInTransition } from './topology/pins.js';
import { findNode, type ShardRecord, type Topology } from './topology/topology.js';

export const shardWeightMax = 1_000_000;

export interface RebalanceOptions {
  /**
   * Weights by shard id, from 0 to `shardWeightMax`. A weight of 0 empties the shard. The default
   * is the mean weight of the shard's nodes.
   */
  readonly weights?: ReadonlyMap<number, number>;
  /**
   * How far a shard may deviate from its share, in percent. Nothing moves if every shard is within
   * this threshold or within one slot.
   */
  readonly thresholdPercent?: number;
  /** The size of each slot. Without it, all slots count the same. */
  readonly sizes?: SlotWeights;
}

export interface ShardShare {
  readonly shard: number;
  readonly weight: number;
  /** The number of slots that the shard will own once the open migrations have ended. */
  readonly slots: number;
  /** The number of slots that the shard should own. */
  readonly share: number;
}

export interface RebalancePlan {
  readonly moves: readonly SlotMove[];
  readonly shares: readonly ShardShare[];
  /** The slots that are larger than the share of a shard. */
  readonly largeSlots: readonly number[];
}

interface ShardLoad {
  readonly shard: number;
  readonly weight: number;
  slots: number;
  bytes: number;
  /** The shard's slot ranges that are free to migrate, longest first. */
  movable: readonly SlotSpan[];
}

/**
 * Returns an error message if the rebalance options are invalid, or undefined if they are valid.
 */
export function validateRebalanceOptions(
  topology: Topology,
  { weights = new Map<number, number>(), thresholdPercent = 0 }: RebalanceOptions,
): string | undefined {
  if (!(thresholdPercent >= 0 && thresholdPercent <= 100))
    return `threshold must be 0 to 100 percent, got ${thresholdPercent}`;
  for (const [shard, weight] of weights) {
    if (!topology.shards.some(({ id }) => id === shard))
      return `there is no shard ${shard}: list the shards to see their ids`;
    if (!(weight >= 0 && weight <= shardWeightMax))
      return `weight of shard ${shard} must be 0 to ${shardWeightMax}, got ${weight}`;
  }
  const total = sumBy(topology.shards, (each) => getShardWeight(topology, each, weights));
  return total > 0 ? undefined : 'all weights are 0: give at least one shard a higher one';
}

/** Plans the slot moves of a rebalance. The options must have passed `validateRebalanceOptions`. */
export function planRebalance(topology: Topology, options: RebalanceOptions = {}): RebalancePlan {
  const { weights = new Map<number, number>(), thresholdPercent = 2 } = options;
  const { sizes = new Map<number, number>() } = options;
  const loads = computeShardLoads(topology, weights, sizes);
  const byCount = planByCount(loads, thresholdPercent);
  const tolerance = thresholdPercent / 100;
  const addedBytes = sumByShard(byCount.moves, (slots) => sumWeights(iterateSlots(slots), sizes));
  const bytesPerWeight = sumBy(loads, ({ bytes }) => bytes) / sumBy(loads, ({ weight }) => weight);
  const isEven = loads.every(({ shard, bytes, weight }) => {
    const share = weight * bytesPerWeight;
    const off = Math.abs(bytes + (addedBytes.get(shard) ?? 0) - share);
    return off <= Math.max(tolerance * share, sizeTolerance * share, negligibleBytes);
  });
  if (isEven) return byCount;
  const bySize = planMovesBySize(loads, sizes, tolerance);
  const addedSlots = sumByShard(bySize.moves, countSlots);
  const shares = byCount.shares.map((each) => ({
    ...each,
    share: each.slots + (addedSlots.get(each.shard) ?? 0),
  }));
  return { ...bySize, shares };
}

/**
 * Returns the net amount that each shard gains by the moves, in the unit of `measure`. A loss is
 * negative.
 */
function sumByShard(
  moves: readonly SlotMove[],
  measure: (slots: readonly SlotSpan[]) => number,
): ReadonlyMap<number, number> {
  const gains = new Map<number, number>();
  for (const { slots, source, target } of moves) {
    const amount = measure(slots);
    gains.set(source, (gains.get(source) ?? 0) - amount);
    gains.set(target, (gains.get(target) ?? 0) + amount);
  }
  return gains;
}

function planByCount(loads: readonly ShardLoad[], thresholdPercent: number): RebalancePlan {
  const total = sumBy(loads, ({ weight }) => weight);
  const exactShare = ({ weight }: ShardLoad): number => (slotCount * weight) / total;
  const shares = roundShares(loads, exactShare);
  const isBalanced = loads.every((load) => {
    const off = Math.abs(load.slots - exactShare(load));
    return off < 1 || off <= (exactShare(load) * thresholdPercent) / 100;
  });
  return {
    moves: isBalanced ? [] : planMoves(loads, shares),
    shares: loads.map((load) => ({
      shard: load.shard,
      weight: load.weight,
      slots: load.slots,
      share: isBalanced ? load.slots : (shares.get(load) ?? 0),
    })),
    largeSlots: [],
  };
}

/** Returns a shard's weight for rebalancing. A shard that is being merged away has weight 0. */
function getShardWeight(
  topology: Topology,
  { id, replicas }: ShardRecord,
  weights: ReadonlyMap<number, number>,
): number {
  const isLeaving = topology.operations.some(
    ({ kind, state, shard }) => kind === 'mergeShard' && state === 'running' && shard === id,
  );
  if (isLeaving) return 0;
  const given = weights.get(id);
  if (given !== undefined) return given;
  const total = sumBy(replicas, ({ node }) => findNode(topology, node)?.weight ?? 0);
  return replicas.length === 0 ? 0 : total / replicas.length;
}

function computeShardLoads(
  topology: Topology,
  weights: ReadonlyMap<number, number>,
  sizes: SlotWeights,
): readonly ShardLoad[] {
  const loads = topology.shards.map((shard): ShardLoad => ({
    shard: shard.id,
    weight: getShardWeight(topology, shard, weights),
    slots: 0,
    bytes: 0,
    movable: [],
  }));
  const byShard = new Map(loads.map((load) => [load.shard, load]));
  const add = (shard: number, spans: readonly SlotSpan[], sign: 1 | -1): void => {
    const load = byShard.get(shard);
    if (load === undefined) return;
    load.slots += sign * countSlots(spans);
    if (sizes.size > 0) load.bytes += sign * sumWeights(iterateSlots(spans), sizes);
  };
  for (const range of topology.slots) add(range.shard, [range], 1);
  const open = listOpenMigrations(topology);
  for (const { source, target, slots, state } of open) {
    // A cancelling or failing migration leaves its remaining slots at the source.
    if (state === 'cancelling' || state === 'failing') continue;
    const left = intersectRanges(topology.slots, slots).filter(({ shard }) => shard === source);
    add(source, left, -1);
    add(target, left, 1);
  }
  // A hash slot cannot migrate while some of its keys are being pinned or unpinned. Rebalancing
  // never moves the dedicated slots of pinned keys either.
  const pinHashSlots = topology.pins.filter(isPinInTransition).map(hashSlotOfPin);
  const busy = [
    ...open.flatMap(({ slots }) => slots),
    ...pinHashSlots.map((slot) => ({ first: slot, last: slot })),
  ];
  const idle = subtractSpans(topology.slots, busy);
  const ranges = groupBy(idle, ({ shard }) => shard);
  for (const load of loads)
    load.movable = mergeSpans(ranges.get(load.shard) ?? []).toSorted(
      (a, b) => b.last - b.first - (a.last - a.first) || a.first - b.first,
    );
  return loads;
}

/**
 * Rounds the exact shares to whole slots. Shards that already own the extra slot are rounded up
 * first, so no slot moves needlessly and planning again afterwards yields no moves.
 */
function roundShares(
  loads: readonly ShardLoad[],
  exactShare: (load: ShardLoad) => number,
): ReadonlyMap<ShardLoad, number> {
  const floors = loads.map((load) => {
    const quota = exactShare(load);
    const floor = Math.floor(quota + 1e-9);
    return { load, floor, part: Math.max(0, quota - floor) };
  });
  const left = slotCount - sumBy(floors, ({ floor }) => floor);
  const sorted = floors
    .filter(({ part }) => part > 1e-9)
    .toSorted(
      (a, b) =>
        Number(b.load.slots > b.floor) - Number(a.load.slots > a.floor) ||
        b.part - a.part ||
        a.load.shard - b.load.shard,
    );
  const rounded = new Set(sorted.slice(0, left));
  return new Map(floors.map((each) => [each.load, each.floor + (rounded.has(each) ? 1 : 0)]));
}

/**
 * Matches shards that have too many slots with shards that have too few, largest imbalance first.
 * Each pair gets at most one move.
 */
function planMoves(
  loads: readonly ShardLoad[],
  shares: ReadonlyMap<ShardLoad, number>,
): readonly SlotMove[] {
  const surplus = (load: ShardLoad): number => load.slots - (shares.get(load) ?? 0);
  const bySize = (a: ShardLoad, b: ShardLoad): number =>
    Math.abs(surplus(b)) - Math.abs(surplus(a)) || a.shard - b.shard;
  const receivers = loads
    .filter((load) => surplus(load) < 0)
    .toSorted(bySize)
    .map((load) => ({ shard: load.shard, deficit: -surplus(load) }));
  const moves: SlotMove[] = [];
  let at = 0;
  for (const donor of loads.filter((load) => surplus(load) > 0).toSorted(bySize)) {
    let spans = donor.movable;
    let excess = Math.min(surplus(donor), countSlots(spans));
    while (excess > 0) {
      const receiver = receivers[at];
      if (receiver === undefined) return moves;
      const { taken, left } = takeSlots(spans, Math.min(excess, receiver.deficit));
      const count = countSlots(taken);
      moves.push({ slots: mergeSpans(taken), source: donor.shard, target: receiver.shard });
      spans = left;
      excess -= count;
      receiver.deficit -= count;
      if (receiver.deficit === 0) at++;
    }
  }
  return moves;
}
