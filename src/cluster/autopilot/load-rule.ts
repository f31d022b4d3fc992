/**
 * The autopilot's rule for load. A node has one event loop, so only slots that go to another node
 * relieve it. The rule moves no leader, because the leader balancer could move it back. A move
 * takes at most half of the difference between two nodes, so with a steady load each one lowers the
 * sum of the squared loads, and the moves end. The functions are pure.
 */
import type { AutopilotProblem } from '../../../proto/messages.js';
import type { ShardRecord } from '../../meta/topology/topology.js';
import { formatCount, formatDuration } from '../../overview/format.js';
import { describeSlot } from '../../overview/large-slots.js';
import { listShardSpans } from '../../slots/slot-map.js';
import { iterateSlots } from '../../slots/slot-spans.js';
import { pickSlots, sumWeights, toSortedSpans } from '../../slots/slot-weights.js';
import { busyUtilization, getWaitingTimes } from './figures.js';
import { formatPercent, type Action, type MeasuredCluster, type RuleInput } from './rule.js';
import {
  getShardBytesMax,
  hasRoom,
  isAsSafe,
  isFree,
  listNodes,
  listSmallestFirst,
  type MeasuredShard,
} from './size-rules.js';

/** The receiving node leads at most this share of the busy node's operations. */
const receiverShareMax = 0.7;
/** A move must take at least this share of the busy node's operations. */
const gainMin = 0.1;
/** Hot spots that wander would otherwise cause moves without end. */
const movesPerDayMax = 12;
const dayMs = 86_400_000;

interface NodeLoad {
  readonly id: number;
  readonly utilization: number;
  /** The shards that the node leads, smallest first. */
  readonly shards: MeasuredShard[];
  operationsPerSecond: number;
}

/** Lists the nodes that are up, those with the most operations first. */
function listNodeLoads(cluster: MeasuredCluster): readonly NodeLoad[] {
  const loads = new Map<number, NodeLoad>();
  for (const [id, { utilization }] of cluster.figures.nodes)
    loads.set(id, { id, utilization, shards: [], operationsPerSecond: 0 });
  for (const each of listSmallestFirst(cluster)) {
    const load = loads.get(each.shard.replicas[0]?.node ?? 0);
    if (load === undefined) continue;
    load.shards.push(each);
    load.operationsPerSecond += each.operationsPerSecond;
  }
  return [...loads.values()].sort((a, b) => b.operationsPerSecond - a.operationsPerSecond);
}

const isBusy = ({ utilization }: NodeLoad): boolean => utilization > busyUtilization;

const canRelieve = (idle: NodeLoad, busy: NodeLoad): boolean =>
  isBusy(busy) &&
  !isBusy(idle) &&
  idle.operationsPerSecond < receiverShareMax * busy.operationsPerSecond;

/** Lists the shards of the busy nodes that another node could relieve, whose slots must be measured. */
export function listBusyShards(cluster: MeasuredCluster): readonly ShardRecord[] {
  const loads = listNodeLoads(cluster);
  return loads
    .filter((busy) => isBusy(busy) && loads.some((idle) => canRelieve(idle, busy)))
    .flatMap(({ shards }) => shards.map(({ shard }) => shard));
}

export function* relieveBusyNodes(input: RuleInput): Generator<Action> {
  const { topology, figures, isHeld } = input;
  const loads = listNodeLoads(input);
  const isTarget = ({ shard }: MeasuredShard): boolean =>
    isFree(input, shard) && hasRoom(input, shard, 0);
  const bytesMax = getShardBytesMax(topology);
  for (const busy of loads.filter(isBusy)) {
    const idle = loads.findLast((each) => canRelieve(each, busy) && each.shards.some(isTarget));
    const target = idle?.shards.find(isTarget);
    if (idle === undefined || target === undefined) continue;
    for (const { shard } of busy.shards.toSorted(
      (a, b) => b.operationsPerSecond - a.operationsPerSecond,
    )) {
      const measured = figures.slots.get(shard.id);
      if (
        measured === undefined ||
        isHeld(shard) ||
        !isAsSafe(input, shard, listNodes(target.shard))
      )
        continue;
      const { sizes, rates } = measured;
      const slots = pickSlots(
        [...iterateSlots(listShardSpans(topology.slots, shard.id))],
        { weights: rates, total: (busy.operationsPerSecond - idle.operationsPerSecond) / 2 },
        // The target stays clearly below the size at which it would be split.
        { limit: { weights: sizes, total: Math.min(bytesMax / 4, 0.9 * bytesMax - target.bytes) } },
      );
      if (sumWeights(slots, rates) < gainMin * busy.operationsPerSecond) continue;
      if (!hasRoom(input, target.shard, sumWeights(slots, sizes))) continue;
      const description = {
        what: `move slots with ${formatRate(sumWeights(slots, rates))} from shard ${shard.id} to shard ${target.shard.id}`,
        reason:
          `node ${busy.id} is ${formatPercent(busy.utilization)} busy with ${formatRate(busy.operationsPerSecond)}, ` +
          `and node ${idle.id} leads ${formatRate(idle.operationsPerSecond)}`,
        shards: [shard, target.shard],
      };
      const moves = [{ slots: toSortedSpans(slots), source: shard.id, target: target.shard.id }];
      const waitingFor = findDelay(input);
      yield waitingFor === undefined
        ? {
            kind: 'ready',
            ...description,
            createChange: (nowMs) => ({ kind: 'startMigrations', moves, nowMs }),
          }
        : { kind: 'waiting', ...description, waitingFor };
      return;
    }
  }
}

function findDelay({ topology, figures }: MeasuredCluster): string | undefined {
  const leftMs = getWaitingTimes(topology).averageMs - figures.averagedMs;
  if (leftMs > 0) return `the load to last another ${formatDuration(leftMs)}`;
  const moves = topology.operations.filter(({ kind }) => kind === 'startMigrations');
  const pauseMs = (moves.at(-movesPerDayMax)?.sinceMs ?? -Infinity) + dayMs - figures.wallMs;
  return pauseMs > 0
    ? `${formatDuration(pauseMs)} to pass, after ${movesPerDayMax} such moves in a day`
    : undefined;
}

/** Reports each slot that keeps a node busy all by itself. */
export function listBusySlotProblems(cluster: MeasuredCluster): AutopilotProblem[] {
  const { topology, figures } = cluster;
  if (figures.averagedMs < getWaitingTimes(topology).averageMs) return [];
  const problems: AutopilotProblem[] = [];
  for (const { id, utilization, shards, operationsPerSecond } of listNodeLoads(cluster).filter(
    isBusy,
  ))
    for (const { shard } of shards)
      for (const [slot, rate] of figures.slots.get(shard.id)?.rates ?? []) {
        if (rate * utilization <= busyUtilization * operationsPerSecond) continue;
        problems.push({
          kind: 'slot_too_busy',
          subject: shard.id,
          text: `shard ${shard.id}: ${describeSlot(slot)} keeps node ${id} busy with ${formatRate(rate)}`,
          remedy:
            'A slot gets only one core. Spread its keys over more hash tags or databases, or give its hot keys slots of ' +
            'their own with `quorate slot pin`.',
        });
      }
  return problems;
}

const formatRate = (rate: number): string => `${formatCount(Math.round(rate))} operations a second`;
