/**
 * A discrete-time simulation of a cluster's layout. The controller's decisions and the metadata
 * state machine are the real ones. Raft groups are modelled by their voters, slots by their sizes,
 * and a copy by its duration. Every step checks that each group still has a quorum.
 */
import type { NodeId } from '../../../raft/index.js';
import type { ClusterFigures, ShardFigures } from '../../../src/cluster/autopilot/figures.js';
import {
  listShardsNeedingSlots,
  planNextAction,
  type Plan,
} from '../../../src/cluster/autopilot/plan.js';
import { getSampleIntervalMs } from '../../../src/cluster/autopilot/sampler.js';
import { decide, listGroupsNeedingReports } from '../../../src/cluster/decisions.js';
import type { ClusterFacts, ConnectionState } from '../../../src/cluster/failure-detection.js';
import { prepareProposal } from '../../../src/cluster/proposal.js';
import { supportedClusterLevel } from '../../../src/config/level.js';
import { applyCommand } from '../../../src/meta/commands/apply-command.js';
import type { CommandOf, MetaCommand } from '../../../src/meta/commands/schema.js';
import type { DiskFigures } from '../../../src/meta/topology/placement.js';
import {
  emptyTopology,
  findNode,
  findShard,
  metadataGroup,
  type ReplicaRecord,
  type Topology,
} from '../../../src/meta/topology/topology.js';
import { slotCount } from '../../../src/slots/slot.js';
import { listShardSpans } from '../../../src/slots/slot-map.js';
import { iterateSlots, type SlotSpan } from '../../../src/slots/slot-spans.js';

export const GiB = 2 ** 30;
/** A split copies about this fast. */
const copyMsPerGib = 40_000;

export interface ModelNode {
  readonly labels?: Readonly<Record<string, string>>;
  readonly weight?: number;
  readonly diskBytes?: number;
  /** The space that other programs take on the disk. */
  foreignBytes?: number;
}

export class ModelCluster {
  topology: Topology = emptyTopology;
  nowMs = 1_000_000;
  readonly slotBytes = new Float64Array(slotCount);
  /** Returns how many times smaller a shard's data is on disk. */
  getCompressionRatio: (shard: number) => number = () => 1;
  /** The commands of the controller that start a change of the layout. */
  readonly actions: MetaCommand[] = [];
  readonly nodes = new Map<number, ModelNode>();
  /** The duration of each call of the controller. */
  readonly decisionTimesMs: number[] = [];
  private readonly stoppedAtMs = new Map<number, number>();
  private readonly voters = new Map<number, readonly ReplicaRecord[]>();
  /** The time at which each running copy ends. */
  private readonly copies = new Map<string, number>();
  private changedAtMs = this.nowMs;

  constructor(
    nodes: readonly ModelNode[],
    init: Pick<CommandOf<'init'>, 'shards' | 'replication' | 'settings'>,
  ) {
    const first = nodes.map((node, at) => ({ id: at + 1, ...this.describeNode(at + 1, node) }));
    const metadata = first.slice(0, 7).map(({ id }) => ({ replica: id, node: id }));
    this.submit({
      kind: 'init',
      clusterId: 'model',
      nodes: first,
      metadata,
      ...init,
      nowMs: this.nowMs,
    });
  }

  /** Applies a command as an operator's. Throws if it is rejected. */
  submit(command: MetaCommand): void {
    const leader = {
      topology: this.topology,
      hasTls: false,
      getNodeLevel: () => supportedClusterLevel,
    };
    this.apply(prepareProposal({ command, ifVersion: 0, manualAtMs: this.nowMs }, leader).command);
  }

  addNode(node: ModelNode): void {
    this.submit({
      kind: 'addNode',
      ...this.describeNode(this.topology.next.node, node),
      nowMs: this.nowMs,
    });
  }

  setRunning(node: number, isRunning: boolean): void {
    if (isRunning) this.stoppedAtMs.delete(node);
    else this.stoppedAtMs.set(node, this.nowMs);
  }

  setZoneRunning(zone: string, isRunning: boolean): void {
    for (const { id, labels } of this.topology.nodes)
      if (labels['zone'] === zone) this.setRunning(id, isRunning);
  }

  get plan(): Plan {
    return planNextAction(this.topology, this.measure());
  }

  /**
   * Runs until the layout has not changed for `quietMs`, and returns how long it took until the last
   * change. Throws if the moves do not end.
   */
  settle(quietMs = 3 * 86_400_000, stepsMax = 5000): number {
    const startMs = (this.changedAtMs = this.nowMs);
    for (let steps = 0; this.copies.size > 0 || this.nowMs - this.changedAtMs < quietMs; steps++) {
      if (steps === stepsMax)
        throw new Error(`the moves do not end: ${JSON.stringify(this.actions.slice(-4))}`);
      // The steps grow while nothing happens, so that days of waiting are cheap.
      const idleMs = (this.nowMs - this.changedAtMs) / 2;
      const copyMs = Math.min(...this.copies.values()) - this.nowMs;
      this.step(
        Math.max(getSampleIntervalMs(this.topology), this.copies.size > 0 ? copyMs : idleMs),
      );
    }
    return this.changedAtMs - startMs;
  }

  /** Returns what the metadata leader would observe now. */
  collectFacts(): ClusterFacts {
    const { topology, nowMs } = this;
    const connections = new Map(
      topology.nodes.map(({ id }): [NodeId, ConnectionState] => {
        const sinceMs = this.stoppedAtMs.get(id);
        return [id, sinceMs === undefined ? { connected: true } : { connected: false, sinceMs }];
      }),
    );
    const metadataNodes = this.getVoters(metadataGroup).map(({ node }) => node);
    return {
      topology,
      connections,
      nowMs,
      metadataNodes,
      leadingSinceMs: 0,
      figures: this.measure(),
    };
  }

  step(ms: number): void {
    this.nowMs += Math.ceil(ms);
    this.advanceCopies();
    const facts = this.collectFacts();
    const startedMs = performance.now();
    const reports = new Map(
      listGroupsNeedingReports(facts).map((id) => [
        id,
        { voters: this.getVoters(id).map(({ replica }) => replica), learners: [] },
      ]),
    );
    const commands = decide({ ...facts, reports, wallMs: this.nowMs });
    this.decisionTimesMs.push(performance.now() - startedMs);
    for (const command of commands) {
      this.apply(command);
      if (!['endOperation', 'setNodeState', 'removeShard'].includes(command.kind))
        this.actions.push(command);
    }
    this.advanceCopies();
  }

  measure(): ClusterFigures {
    const { topology, slotBytes, nowMs } = this;
    const shards = new Map<number, { -readonly [K in keyof ShardFigures]: number }>(
      topology.shards.map(({ id }) => [id, { bytes: 0, diskBytes: 0, slotCount: 0 }]),
    );
    for (const range of topology.slots) {
      const shard = shards.get(range.shard);
      if (shard === undefined) continue;
      shard.slotCount += range.last - range.first + 1;
      shard.bytes += sumSpans(slotBytes, [range]);
      shard.diskBytes = shard.bytes / this.getCompressionRatio(range.shard);
    }
    const nodes = this.measureNodes(shards);
    const slotSizes = new Map<number, Map<number, number>>();
    const figures = {
      wallMs: nowMs,
      calmMs: Infinity,
      nodes,
      shards,
      slotSizes,
      flappingNodes: [],
    };
    for (const { id } of listShardsNeedingSlots({ topology, figures })) {
      const owned = [...iterateSlots(listShardSpans(topology.slots, id))];
      slotSizes.set(id, new Map(owned.map((slot) => [slot, slotBytes[slot] ?? 0])));
    }
    return figures;
  }

  /** Counts the groups, including the metadata group, that the loss of one zone would stop. */
  countGroupsAtRisk(): number {
    const { topology } = this;
    return [topology.metadata, ...topology.shards.map(({ replicas }) => replicas)].filter(
      (replicas) => {
        const zones = replicas.map(({ node }) => findNode(topology, node)?.labels['zone']);
        return zones.some(
          (zone) => 2 * zones.filter((each) => each === zone).length >= zones.length,
        );
      },
    ).length;
  }

  private measureNodes(
    shards: ReadonlyMap<number, ShardFigures>,
  ): ReadonlyMap<number, DiskFigures> {
    const nodes = new Map(
      Array.from(this.nodes, ([id, { diskBytes: sizeBytes = 1024 * GiB, foreignBytes = 0 }]) => [
        id,
        {
          sizeBytes,
          freeBytes: sizeBytes - foreignBytes,
          reserveBytes: GiB / 2,
          replicaBytes: new Map<number, number>(),
        },
      ]),
    );
    for (const id of this.stoppedAtMs.keys()) nodes.delete(id);
    for (const [shard, { diskBytes }] of shards)
      this.getVoters(shard).forEach(({ node: id }) => {
        const node = nodes.get(id);
        if (node === undefined) return;
        node.freeBytes -= diskBytes;
        node.replicaBytes.set(shard, diskBytes);
      });
    return nodes;
  }

  /** Starts the copies that the topology asks for, and completes those whose time is over. */
  private advanceCopies(): void {
    const { topology, nowMs } = this;
    const running = new Map(this.copies);
    this.copies.clear();
    const isCopied = (name: string, slots: readonly SlotSpan[]): boolean => {
      const endMs =
        running.get(name) ?? nowMs + 1 + (copyMsPerGib * sumSpans(this.slotBytes, slots)) / GiB;
      if (endMs > nowMs) this.copies.set(name, endMs);
      return endMs <= nowMs;
    };
    const isLive = ({ node }: ReplicaRecord): boolean => !this.stoppedAtMs.has(node);
    for (const { id, replicas } of [
      { id: metadataGroup, replicas: topology.metadata },
      ...topology.shards,
    ]) {
      const voters = this.getVoters(id);
      if (2 * voters.filter(isLive).length <= voters.length)
        throw new Error(`group ${id} has lost its quorum`);
      const joining = replicas.filter(
        ({ replica }) => !voters.some((each) => each.replica === replica),
      );
      const isComplete =
        joining.length === 0 ||
        (joining.every(isLive) &&
          isCopied(`replica ${joining[0]?.replica}`, listShardSpans(topology.slots, id)));
      this.voters.set(id, isComplete ? replicas : voters);
    }
    for (const { id, state, slots } of topology.migrations) {
      if (state === 'cancelling' || state === 'failing')
        this.apply({ kind: 'endMigration', id, nowMs });
      else if (state === 'running' && isCopied(`migration ${id}`, slots))
        this.apply({ kind: 'moveSlots', id, slots, keys: 0, bytes: 0, freezeMs: 0, nowMs });
    }
  }

  private getVoters(id: number): readonly ReplicaRecord[] {
    return this.voters.get(id) ?? findShard(this.topology, id)?.founders ?? this.topology.metadata;
  }

  private apply(command: MetaCommand): void {
    const { topology, result } = applyCommand(this.topology, { command });
    if (result.kind === 'refused') throw new Error(result.message);
    this.topology = topology;
    this.changedAtMs = this.nowMs;
  }

  private describeNode(id: number, node: ModelNode): Omit<CommandOf<'addNode'>, 'kind' | 'nowMs'> {
    this.nodes.set(id, { ...node });
    const { labels = {}, weight = 100 } = node;
    const directoryId = id.toString(16).padStart(32, '0');
    return {
      directoryId,
      peerAddress: `node-${id}:7401`,
      clientAddress: `node-${id}:7400`,
      labels,
      weight,
    };
  }
}

function sumSpans(values: Float64Array, spans: readonly SlotSpan[]): number {
  let sum = 0;
  for (const { first, last } of spans)
    for (let slot = first; slot <= last; slot++) sum += values[slot] ?? 0;
  return sum;
}
