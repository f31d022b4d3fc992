/**
 * The groups of which this node has a replica, shards and perhaps the metadata group: opened again
 * after a restart, created and removed as the topology says, brought to the members that it names, and
 * (shards) led by whom it names first.
 *
 * All of this looks at what is and at what should be, again and again: nothing is lost by a crash.
 */
import {
  isVoter,
  voteResult,
  type Generation,
  type GroupId,
  type NodeId,
  type ReplicaId,
} from '../../raft/index.js';
import type { Engine, RecoveredGroup } from '../../storage/index.js';
import type { Group } from '../group/group.js';
import type { Host } from '../group/host.js';
import { baseClusterLevel } from '../config/level.js';
import {
  metadataGroup,
  findRunningReplacement,
  findShard,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import type { Slot } from '../slots/slot.js';
import type { CommandResult } from '../shard/apply/command.js';
import { ShardMachine } from '../shard/apply/shard-machine.js';
import { Shard } from '../shard/shard.js';
import { findNewOwner, isServing, type SlotState } from '../shard/migration/slot-state.js';
import type { SlotOwner } from './cluster-view.js';
import { listShardsMovingWithinHost } from './instance-spreading.js';
import { isMembershipReconciled, nextMembershipStep } from './membership-keeper.js';

export interface LocalShardsOptions {
  readonly node: NodeId;
  readonly host: Host;
  readonly engine: Engine;
  readonly clock: Clock;
  readonly log: Log;
  readonly onFatal: (error: Error) => void;
  /** The node has a live connection. */
  readonly isConnected: (node: NodeId) => boolean;
  /** The disk of the node, this one or another, is nearly full. */
  readonly isDiskFull: (node: NodeId) => boolean;
  readonly metadata: MetadataReplica;
  /** A shard of this node says whose a slot is: it knows before any map does (rule D31). */
  readonly onOwner: (slot: Slot, owner: SlotOwner) => void;
}

/** A replica of a group, whatever its state machine is. */
export type LocalReplica = Pick<
  Group<unknown>,
  | 'id'
  | 'replica'
  | 'generation'
  | 'isLeader'
  | 'leaderNode'
  | 'membership'
  | 'status'
  | 'transferLeadership'
  | 'learnGeneration'
  | 'wakeUp'
  | 'changeMembership'
>;

/** This node's replica of the metadata group, while it has one. */
export interface MetadataReplica {
  /** Creates it, or opens it again. */
  open(
    replica: ReplicaId,
    founders: readonly ReplicaRecord[],
    generation: Generation,
  ): Promise<LocalReplica>;
  /** Called before a replica is removed: from then on no request may reach it. */
  detach(): void;
}

/** Whom a group is to consist of. */
type GroupRecord = Pick<ShardRecord, 'id' | 'replicas' | 'founders' | 'generation'>;

export interface LocalShard {
  readonly id: GroupId;
  readonly group: Group<CommandResult>;
  readonly shard: Shard;
}

/** A leader is asked to hand over to a replica that is to lead this often at most, ms. */
const leaderTransferIntervalMs = 3000;

/** Between two looks at whether shards and members are those of the topology, ms. */
const reconcileIntervalMs = 1000;

/**
 * The same for a replica that moves within a host. From the promotion of the new one to the removal of the old
 * one that host has two votes, and a shard of three replicas would stop with it.
 */
const fastReconcileIntervalMs = 50;

/** Replicas created at once: they share syncs of the Raft log, and the groups that run have turns between. */
const concurrentCreationsMax = 64;

/**
 * So many looks without a leader a replica that is to go waits for its group to let it go, if by its own
 * log it still counts. One that was away when it was removed never hears of it; one that hears a leader is
 * still needed: its successor may never come to vote.
 */
const removalGraceRounds = 10;

export class LocalShards {
  private readonly options: LocalShardsOptions;
  private readonly shards = new Map<GroupId, LocalShard>();
  /** Replicas of all groups on this node. */
  private readonly replicas = new Map<GroupId, LocalReplica>();
  /** Being opened, or about to be: the first of them may bring a topology that names them all. */
  private readonly opening = new Set<GroupId>();
  private topology: Topology | undefined;
  /** Creations and removals happen one after the other. */
  private reconcileQueue: Promise<void> = Promise.resolve();
  /** Looks in a row at a replica that the topology does not name, and that hears no leader. */
  private readonly orphanedRounds = new Map<ReplicaId, number>();
  private readonly timerCancels: readonly (() => void)[];
  private stopFastReconcile: (() => void) | undefined;
  private closed = false;

  constructor(options: LocalShardsOptions) {
    this.options = options;
    const { clock } = options;
    this.timerCancels = [
      clock.every(leaderTransferIntervalMs, () => {
        this.transferToPreferredLeaders();
      }),
      clock.every(reconcileIntervalMs, () => {
        this.reconcile();
      }),
    ];
  }

  get(id: GroupId): LocalShard | undefined {
    return this.shards.get(id);
  }

  /**
   * The same, unless another node must be asked: while the replica here is rebuilt, before it is a voter, and
   * when the topology wants another one in its place. Its group removes such a replica without a word, and it
   * would wait for a leader in vain. Until then it answers only while it leads.
   */
  findServingShard(id: GroupId): LocalShard | undefined {
    const local = this.shards.get(id);
    if (local === undefined || local.group.isRestoring) return undefined;
    const { replica, isLeader, membership } = local.group;
    if (isLeader) return local;
    const { topology } = this;
    const isLeaving = topology !== undefined && !isDesiredMember(topology, id, replica);
    return isLeaving || !isVoter(membership.membership, replica) ? undefined : local;
  }

  /**
   * A majority of the shard's replicas has room on its disk. Fewer could not keep what a write brings: the
   * others would stop one after the other, and the shard with them, where not even a delete frees space.
   */
  hasDiskCapacity(id: GroupId): boolean {
    const group = this.shards.get(id)?.group;
    if (group === undefined) return true;
    const { membership } = group.membership;
    if (!membership.members.some(({ node }) => this.options.isDiskFull(node))) return true;
    const hasFreeDisk = (replica: ReplicaId): boolean =>
      membership.members.some(
        (member) => member.id === replica && !this.options.isDiskFull(member.node),
      );
    return voteResult(membership, hasFreeDisk) === 'won';
  }

  all(): readonly LocalShard[] {
    return [...this.shards.values()];
  }

  /** Opens the replicas that this node had before it was stopped; before the host starts. */
  async recover(recovered: readonly RecoveredGroup[]): Promise<void> {
    // The metadata group's replica brings its topology while it is opened, and that names the others.
    for (const { group } of recovered) this.opening.add(group);
    for (const { group, replica } of recovered) await this.open(group, replica, []);
  }

  /**
   * The metadata group's first replicas, before there is a topology: not on a node that had one before,
   * which it lost since.
   */
  async bootstrapMetadata(replica: ReplicaId, founders: readonly ReplicaRecord[]): Promise<void> {
    const { host } = this.options;
    if (this.replicas.has(metadataGroup) || replica <= host.removedFloor(metadataGroup)) return;
    await this.open(metadataGroup, replica, founders);
  }

  /** Creates what the topology gives to this node. Whatever fails stops the node. */
  applyTopology(topology: Topology): void {
    this.topology = topology;
    this.reconcileReplicas(topology);
    this.scheduleFastReconcile(topology);
  }

  close(): void {
    this.closed = true;
    for (const stop of this.timerCancels) stop();
    this.stopFastReconcile?.();
    for (const { shard } of this.shards.values()) shard.close();
  }

  // ---- replicas on this node

  private reconcileReplicas(topology: Topology): void {
    this.reconcileQueue = this.reconcileQueue
      .then(async () => {
        for (const id of this.listReplicasToRemove(topology)) await this.remove(id);
        const toCreate = this.listReplicasToCreate(topology);
        for (let at = 0; at < toCreate.length; at += concurrentCreationsMax) {
          const some = toCreate.slice(at, at + concurrentCreationsMax);
          await Promise.all(some.map((each) => this.create(each)));
        }
      })
      .catch((error: unknown) => {
        // What is under way while the node stops finds log and engine closed.
        if (this.closed) return;
        this.options.onFatal(error instanceof Error ? error : new Error(String(error)));
      });
  }

  /** Named on this node, and neither here nor removed from here before (rule D01). */
  private listReplicasToCreate(
    topology: Topology,
  ): readonly { record: GroupRecord; own: ReplicaRecord }[] {
    const { node, host } = this.options;
    return listGroupRecords(topology).flatMap((record) => {
      const own = record.replicas.find((each) => each.node === node);
      const isHere = this.replicas.has(record.id) || this.opening.has(record.id);
      if (own === undefined || this.closed || isHere) return [];
      // A topology from before the removal: after a restart, an old one may be heard again.
      return own.replica > host.removedFloor(record.id) ? [{ record, own }] : [];
    });
  }

  private async create({
    record,
    own,
  }: {
    record: GroupRecord;
    own: ReplicaRecord;
  }): Promise<void> {
    // A founder's log begins with all founders as voters. No other log does: a replica that comes later
    // learns from the leader who the members are.
    const { id, founders } = record;
    const generation = Math.max(0, record.generation ?? 0);
    // Nor a founder's once the group was recovered: then it began anew, with the survivor alone.
    const isFounder = generation === 0 && founders.some(({ replica }) => replica === own.replica);
    await this.open(id, own.replica, isFounder ? founders : [], generation);
  }

  /** Replicas that no longer belong here, and that no replacement waits for. */
  private listReplicasToRemove(topology: Topology): readonly GroupId[] {
    if (this.closed) return [];
    return [...this.replicas]
      .filter(([id, group]) => {
        // The shard is gone, with a word about it: there is nothing left to lead.
        if (topology.removedShards.includes(id)) return true;
        if (!isOrphaned(topology, id, group.replica) || group.isLeader) return false;
        const { membership, outdatedBy } = group.status();
        const rounds = this.orphanedRounds.get(group.replica) ?? 0;
        // One of a generation that is over counts nowhere, whatever its own log says.
        if (outdatedBy > 0 || !isVoter(membership.membership, group.replica)) return true;
        return rounds >= removalGraceRounds;
      })
      .map(([id]) => id);
  }

  private async remove(id: GroupId): Promise<void> {
    const group = this.replicas.get(id);
    if (group === undefined) return;
    this.replicas.delete(id);
    this.orphanedRounds.delete(group.replica);
    if (id === metadataGroup) this.options.metadata.detach();
    this.shards.get(id)?.shard.close();
    this.shards.delete(id);
    await this.options.host.removeGroup(id);
  }

  private async open(
    id: GroupId,
    replica: ReplicaId,
    founders: readonly ReplicaRecord[],
    generation: Generation = 0,
  ): Promise<void> {
    this.opening.add(id);
    const group =
      id === metadataGroup
        ? await this.options.metadata.open(replica, founders, generation)
        : await this.openShard(id, replica, founders, generation);
    this.opening.delete(id);
    this.replicas.set(id, group);
  }

  private async openShard(
    id: GroupId,
    replica: ReplicaId,
    founders: readonly ReplicaRecord[],
    generation: Generation,
  ): Promise<LocalReplica> {
    const { host, engine, clock, log, onFatal, onOwner } = this.options;
    let machine: ShardMachine | undefined;
    const group = await host.addGroup<CommandResult>({
      id,
      replica,
      firstMembers: founders.map((founder) => ({ id: founder.replica, node: founder.node })),
      generation,
      createMachine: (prefix) => {
        machine = new ShardMachine(engine, prefix, clock);
        machine.onOwnership = (slot, state) => {
          const owner = ownerFromSlotState(id, state);
          if (owner !== undefined) onOwner(slot, owner);
        };
        return machine;
      },
    });
    if (machine === undefined) throw new Error(`shard ${id} was opened without its state machine`);
    const initialSlots = (): ShardRecord['birthSlots'] | undefined =>
      this.topology === undefined ? undefined : findShard(this.topology, id)?.birthSlots;
    const level = (): number => this.topology?.level ?? baseClusterLevel;
    const shard = new Shard({ group, machine, clock, log, onFatal, initialSlots, level });
    this.shards.set(id, { id, group, shard });
    return group;
  }

  // ---- members, and who leads

  private reconcile(): void {
    const { topology } = this;
    if (topology === undefined) return;
    for (const group of this.replicas.values()) {
      const { id, replica, leaderNode } = group;
      const isUnwanted = isOrphaned(topology, id, replica);
      // A replica that was removed while it was away and quiet would never hear of it from a leader.
      if (isUnwanted) group.wakeUp();
      const isAlone = isUnwanted && leaderNode === undefined;
      if (isAlone) this.orphanedRounds.set(replica, (this.orphanedRounds.get(replica) ?? 0) + 1);
      else this.orphanedRounds.delete(replica);
    }
    for (const record of listGroupRecords(topology)) {
      const group = this.replicas.get(record.id);
      const { generation = 0 } = record;
      // A group of a lower generation must stop, even if its whole majority came back (D07).
      group?.learnGeneration(generation);
      // If the group has a higher one, the record names the members from before the recovery.
      if (group?.isLeader === true && group.generation === generation)
        this.reconcileMembership(group, record, topology);
    }
    if (
      this.listReplicasToRemove(topology).length > 0 ||
      this.listReplicasToCreate(topology).length > 0
    )
      this.reconcileReplicas(topology);
  }

  private scheduleFastReconcile(topology: Topology): void {
    this.stopFastReconcile?.();
    const records = listShardsMovingWithinHost(topology);
    if (records.length === 0 || this.closed) return;
    this.stopFastReconcile = this.options.clock.every(fastReconcileIntervalMs, () => {
      for (const record of records) {
        const group = this.replicas.get(record.id);
        if (group?.isLeader === true && group.generation === (record.generation ?? 0))
          this.reconcileMembership(group, record, topology);
      }
    });
  }

  private reconcileMembership(
    group: LocalReplica,
    { id, replicas }: GroupRecord,
    topology: Topology,
  ): void {
    if (isMembershipReconciled(group.membership.membership, replicas)) return;
    const { isConnected, log } = this.options;
    const nextReplicaId = topology.next.replica;
    const step = nextMembershipStep(group.status(), {
      replicas,
      nextReplicaId,
      isConnected,
    });
    if (step?.kind === 'handOver') {
      group.transferLeadership(step.to);
    } else if (step?.kind === 'change') {
      const { addLearners, remove } = step.change;
      const fields = { group: id, add: addLearners.map((member) => member.id), remove };
      group.changeMembership(step.change, (outcome) => {
        // Whatever became of it, the next look sees what is.
        log('info', { ...fields, outcome: outcome.kind }, 'changed the members of a group');
      });
    }
  }

  /**
   * Leaders are spread as replicas are: the first one of each shard leads when it can. A node whose disk is
   * nearly full may have to stop: it leads nothing that another replica can lead.
   */
  private transferToPreferredLeaders(): void {
    const { node, isConnected, isDiskFull } = this.options;
    for (const { id, group } of this.shards.values()) {
      if (!group.isLeader) continue;
      const replicas = (this.topology && findShard(this.topology, id)?.replicas) ?? [];
      const wanted = isDiskFull(node) ? replicas : replicas.slice(0, 1);
      const eligible = wanted.filter((each) => each.node !== node && !isDiskFull(each.node));
      if (eligible.length === 0) continue;
      const { progress, commitIndex } = group.status();
      const next = eligible.find(
        ({ replica, node: other }) =>
          isConnected(other) &&
          progress.some(
            (peer) => peer.id === replica && peer.match >= commitIndex && peer.recentlyActive,
          ),
      );
      if (next !== undefined) group.transferLeadership(next.replica);
    }
  }
}

/** Whose a slot is by the word of this shard; undefined: it is not, or not any more, for it to say. */
export function ownerFromSlotState(shard: GroupId, state: SlotState): SlotOwner | undefined {
  const { epoch } = state;
  if (isServing(state)) return { shard, epoch };
  const target = findNewOwner(state);
  return target === undefined ? undefined : { shard: target, epoch };
}

/** The topology founds no replica of the metadata group: that group's founders made the topology. */
function listGroupRecords({ metadata, generation = 0, shards }: Topology): readonly GroupRecord[] {
  return [{ id: metadataGroup, replicas: metadata, founders: [], generation }, ...shards];
}

/**
 * The topology has no place for the replica, neither as a member nor as one that is being replaced.
 * Not so when it does not know the id yet: then it is older than the replica.
 */
function isOrphaned(topology: Topology, id: GroupId, replica: ReplicaId): boolean {
  return (
    !isDesiredMember(topology, id, replica) &&
    findRunningReplacement(topology, id)?.from.replica !== replica
  );
}

/** The replica is to stay. */
function isDesiredMember(topology: Topology, id: GroupId, replica: ReplicaId): boolean {
  if (replica >= topology.next.replica) return true;
  const desired = id === metadataGroup ? topology.metadata : findShard(topology, id)?.replicas;
  return desired?.some((each) => each.replica === replica) === true;
}
