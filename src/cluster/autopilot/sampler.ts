/**
 * Collects the autopilot's figures on the metadata leader. It asks every connected node for its
 * status, and turns the counters into moving averages. A sample runs outside the controller's round,
 * because a slow round would restart failure detection.
 */
import type {
  AutopilotProblem,
  AutopilotStatus,
  ShardFiguresReply,
  StatusReply,
} from '../../../proto/messages.js';
import type { NodeId } from '../../../raft/index.js';
import { KvError } from '../../errors.js';
import { metadataGroup, type Topology } from '../../meta/topology/topology.js';
import type { Clock } from '../../observe/clock.js';
import { toSlotSizes } from '../../overview/large-slots.js';
import {
  busyUtilization,
  getWaitingTimes,
  type ClusterFigures,
  type NodeFigures,
  type ShardFigures,
  type SlotFigures,
} from './figures.js';
import {
  describePlan,
  listAutopilotProblems,
  listShardsNeedingSlots,
  planNextAction,
} from './plan.js';

const parallelCallsMax = 16;
/** A node flaps once it has returned this often within `backoffMs`. */
const flappingReturns = 3;

/** Both calls reject with KvError, at the latest after a few seconds. */
export interface FigureSource {
  readonly fetchStatus: (node: NodeId) => Promise<StatusReply>;
  readonly fetchSlots: (shard: number) => Promise<ShardFiguresReply>;
}

/** A sampler lives as long as its node leads the metadata group. */
export class Sampler {
  figures: ClusterFigures | undefined;
  private problems: AutopilotProblem[] = [];
  private readonly source: FigureSource;
  private readonly clock: Clock;
  private replies: ReadonlyMap<NodeId, StatusReply> = new Map();
  /** The topology of the last sample. */
  private sampled: Topology | undefined;
  private sampledAtMs = -Infinity;
  private averagingSinceMs = 0;
  private calmSinceMs: number;
  private isSampling = false;
  /** The last times at which each node has come up, in Unix milliseconds. */
  private readonly upTimes = new Map<NodeId, readonly number[]>();

  constructor(source: FigureSource, clock: Clock) {
    this.source = source;
    this.clock = clock;
    this.calmSinceMs = clock.monotonicMs();
  }

  describe(topology: Topology): AutopilotStatus {
    return { ...describePlan(planNextAction(topology, this.figures)), problems: this.problems };
  }

  /** Called by the controller once a second. Takes a sample if one is due. */
  async tick(topology: Topology, isConnected: (node: NodeId) => boolean): Promise<void> {
    for (const { id, state, stateSinceMs } of topology.nodes) {
      const times = this.upTimes.get(id) ?? [];
      if (state === 'up' && times.at(-1) !== stateSinceMs)
        this.upTimes.set(id, [...times.slice(-flappingReturns), stateSinceMs]);
    }
    // The margin keeps a timer that fires slightly early from doubling a short interval.
    const isDue =
      this.clock.monotonicMs() - this.sampledAtMs >= 0.9 * getSampleIntervalMs(topology);
    if (!isDue || this.isSampling || topology.version === 0) return;
    this.isSampling = true;
    try {
      const nodes = topology.nodes.filter(
        ({ id, state }) => state !== 'removed' && isConnected(id),
      );
      await this.sample(
        topology,
        nodes.map(({ id }) => id),
      );
    } finally {
      this.isSampling = false;
    }
  }

  private async sample(topology: Topology, ids: readonly NodeId[]): Promise<void> {
    const { source, clock } = this;
    const [nowMs, wallMs] = [clock.monotonicMs(), clock.wallMs()];
    const { averageMs } = getWaitingTimes(topology);
    if (topology.shards !== this.sampled?.shards || topology.slots !== this.sampled.slots)
      this.averagingSinceMs = nowMs;
    const averagedMs = nowMs - this.averagingSinceMs;
    // This is the plain mean until the window is full, and then an exponential moving average.
    const weight = Math.min(1, (nowMs - this.sampledAtMs) / Math.min(averagedMs, averageMs));
    [this.sampled, this.sampledAtMs] = [topology, nowMs];
    const replies = await fetchEach(ids, source.fetchStatus);
    for (const [id, { nodeId }] of replies) if (nodeId !== id) replies.delete(id);
    const { nodes, shards } = this.digestReplies(replies, weight);
    this.replies = replies;
    const isBusy = [...nodes.values()].some(({ utilization }) => utilization > busyUtilization);
    if (isBusy && averagedMs >= averageMs) this.calmSinceMs = nowMs;
    const slots = new Map<number, SlotFigures>();
    const calmMs = nowMs - this.calmSinceMs;
    const flappingNodes = this.listFlappingNodes(topology, wallMs);
    const figures = { wallMs, nodes, shards, slots, averagedMs, calmMs, flappingNodes };
    const wanted = listShardsNeedingSlots({ topology, figures }).map(({ id }) => id);
    for (const [id, reply] of await fetchEach(wanted, source.fetchSlots))
      slots.set(id, digestSlots(reply, shards.get(id), this.figures?.slots.get(id), weight));
    this.figures = figures;
    // While slots move, their figures and the slot map may be from different moments.
    if (!topology.migrations.some(({ state }) => state === 'running'))
      this.problems = listAutopilotProblems({ topology, figures });
  }

  private digestReplies(
    replies: ReadonlyMap<NodeId, StatusReply>,
    weight: number,
  ): Pick<ClusterFigures, 'nodes' | 'shards'> {
    const nodes = new Map<number, NodeFigures>();
    const shards = new Map<number, ShardFigures>();
    for (const [id, reply] of replies) {
      const before = this.replies.get(id);
      const elapsedMs = reply.uptimeMs - (before?.uptimeMs ?? Infinity);
      // The first sample of a node, and the first after its restart, have no earlier counters.
      const average = (previous: number, increase: number): number =>
        elapsedMs > 0 && increase >= 0 ? blend(previous, increase / elapsedMs, weight) : previous;
      const busyMs = (reply.eventLoopBusyMs ?? 0) - (before?.eventLoopBusyMs ?? 0);
      const utilization = average(this.figures?.nodes.get(id)?.utilization ?? 0, busyMs);
      nodes.set(id, { ...readDisk(reply), utilization });
      const counters = new Map(before?.groups.map((group) => [group.groupId, group.operations]));
      for (const { groupId, role, slots, bytes = 0, operations = 0 } of reply.groups) {
        if (groupId === metadataGroup || (role !== 'leader' && shards.has(groupId))) continue;
        const operationsPerSecond = average(
          this.figures?.shards.get(groupId)?.operationsPerSecond ?? 0,
          1000 * (operations - (counters.get(groupId) ?? 0)),
        );
        shards.set(groupId, { bytes, slotCount: slots, operationsPerSecond });
      }
    }
    return { nodes, shards };
  }

  private listFlappingNodes(topology: Topology, wallMs: number): readonly NodeId[] {
    const { stableMs, backoffMs } = getWaitingTimes(topology);
    return topology.nodes.flatMap(({ id, state }) => {
      // The first time may be that of the node's join, so it does not count as a return.
      const returns = (this.upTimes.get(id) ?? []).slice(1).filter((ms) => wallMs - ms < backoffMs);
      const isFlapping =
        returns.length >= flappingReturns && returns.some((ms) => wallMs - ms < stableMs);
      return isFlapping && state !== 'removed' && state !== 'draining' ? [id] : [];
    });
  }
}

/** A small cluster is sampled every 5 seconds, and a large one, whose replies are long, once a minute. */
export function getSampleIntervalMs(topology: Topology): number {
  const intervalMs = Math.max(5000, 250 * topology.nodes.length, 50 * topology.shards.length);
  return Math.min(intervalMs, 60_000, getWaitingTimes(topology).stableMs);
}

const blend = (average: number, sample: number, weight: number): number =>
  average + weight * (sample - average);

/** A node of an older release reports only its free space, and whether that is below its reserve. */
function readDisk(reply: StatusReply): Omit<NodeFigures, 'utilization'> {
  const { diskFreeBytes: freeBytes, diskSizeBytes = 0, diskReserveBytes = 0, diskFull } = reply;
  return {
    freeBytes,
    sizeBytes: Math.max(diskSizeBytes, freeBytes),
    reserveBytes: diskSizeBytes === 0 && diskFull ? Infinity : diskReserveBytes,
    replicaBytes: new Map(reply.groups.map(({ groupId, bytes = 0 }) => [groupId, bytes])),
  };
}

/** The slots' rates cover a shorter time than the shard's, so they are scaled to add up to it. */
function digestSlots(
  reply: ShardFiguresReply,
  shard: ShardFigures | undefined,
  before: SlotFigures | undefined,
  weight: number,
): SlotFigures {
  const rates = reply.slots.map(({ slot, operationsPerSecond: rate }) => ({
    slot,
    rate: blend(before?.rates.get(slot) ?? rate, rate, weight),
  }));
  const total = rates.reduce((sum, { rate }) => sum + rate, 0);
  const scale = total === 0 ? 0 : (shard?.operationsPerSecond ?? 0) / total;
  return {
    sizes: toSlotSizes(reply.slots),
    rates: new Map(rates.map(({ slot, rate }) => [slot, rate * scale])),
  };
}

/** Makes a call for each id, several at a time. An id whose call fails is missing from the result. */
export async function fetchEach<Id, Reply>(
  ids: readonly Id[],
  fetch: (id: Id) => Promise<Reply>,
): Promise<Map<Id, Reply>> {
  const queue = ids.values();
  const replies = new Map<Id, Reply>();
  const work = async (): Promise<void> => {
    for (const id of queue) {
      try {
        replies.set(id, await fetch(id));
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
      }
    }
  };
  await Promise.all(Array.from({ length: parallelCallsMax }, work));
  return replies;
}
