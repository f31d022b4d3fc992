/**
 * Places leaders by leadership transfer (Raft thesis §3.10). Any voter may win an election. It then
 * hands over to a ready voter (`successors.ts`) of a higher priority, or to the shard's preferred leader if that
 * has the same priority. A leader never steps down without such a successor.
 *
 * For example, the nodes have the priorities 100, 50 and 0, and the first one fails. If the third
 * wins the election, it serves requests until the second has caught up and taken over.
 */
import type { GroupId, NodeId, ReplicaId } from '../../../raft/index.js';
import type { Group } from '../../group/group.js';
import { getPriority, usesPriorities } from '../../meta/topology/priorities.js';
import { findNode, findShard, metadataGroup } from '../../meta/topology/topology.js';
import type { ReplicaRecord, Topology } from '../../meta/topology/topology.js';
import { FailureHistory } from './failure-history.js';
import { Successors, type SuccessorsOptions } from './successors.js';

/** A draining node is about to lose its replicas, so it ranks only above nodes of priority 0. */
const drainingRankMax = 0.5;

type LocalGroup = Pick<
  Group<unknown>,
  'id' | 'distanceMs' | 'isLeader' | 'leaderNode' | 'status' | 'transferLeadership'
>;

interface LeaderTransfersOptions extends SuccessorsOptions {
  readonly node: NodeId;
  readonly isConnected: (node: NodeId) => boolean;
  readonly isDiskFull: (node: NodeId) => boolean;
}

export class LeaderTransfers {
  readonly successors: Successors;
  private readonly options: LeaderTransfersOptions;
  private readonly groups: ReadonlyMap<GroupId, LocalGroup>;
  private readonly failures: FailureHistory;
  /** Each group's expected leader: its last known leader, or the target of its last transfer. */
  private readonly expectedLeaders = new WeakMap<LocalGroup, NodeId>();
  /** The groups for which `handOver` is choosing a successor. */
  private readonly leaving = new Set<LocalGroup>();

  /** `groups` holds this node's replicas, and the caller keeps it up to date. */
  constructor(options: LeaderTransfersOptions, groups: ReadonlyMap<GroupId, LocalGroup>) {
    this.options = options;
    this.groups = groups;
    this.failures = new FailureHistory(options.clock);
    this.successors = new Successors(options);
  }

  /** Records disconnections and lost leaderships in the failure history. */
  observe(topology: Topology): void {
    if (!usesPriorities(topology)) return;
    const { node: own, isConnected } = this.options;
    this.failures.observe(topology.nodes, (node) => node === own || isConnected(node));
    for (const group of this.groups.values())
      if (!group.isLeader && group.leaderNode !== undefined)
        this.expectedLeaders.set(group, group.leaderNode);
  }

  /** Starts a transfer in each group that this node leads, if a better leader is ready. */
  async transferToBetterLeaders(topology: Topology): Promise<void> {
    const hasPriorities = usesPriorities(topology);
    await Promise.all(
      this.listLedGroups().map((group) =>
        hasPriorities
          ? this.transferByPriority(topology, group)
          : this.transferAmongEquals(topology, group),
      ),
    );
  }

  /** Transfers a leadership that this node must give up to leave the group. The caller repeats it until then. */
  async handOver(group: LocalGroup, candidates: readonly ReplicaRecord[]): Promise<void> {
    if (this.leaving.has(group)) return;
    this.leaving.add(group);
    const next = await this.successors.choose(group, candidates, 'required');
    this.leaving.delete(group);
    if (next !== undefined) group.transferLeadership(next.replica);
  }

  /** Chooses the next leaders before a graceful stop. Raft chooses for the groups that are left out. */
  async chooseSuccessors(topology: Topology): Promise<ReadonlyMap<GroupId, ReplicaId>> {
    const successors = new Map<GroupId, ReplicaId>();
    await Promise.all(
      this.listLedGroups().map(async (group) => {
        const steady = this.listPeers(topology, group).filter(
          ({ node }) => !this.failures.mustWait(node, group.id),
        );
        const next = await this.successors.choose(group, sortByRank(topology, steady), 'immediate');
        if (next !== undefined) successors.set(group.id, next.replica);
      }),
    );
    return successors;
  }

  close(): void {
    this.successors.close();
  }

  private listLedGroups(): readonly LocalGroup[] {
    return [...this.groups.values()].filter(({ isLeader }) => isLeader);
  }

  private async transferAmongEquals(topology: Topology, group: LocalGroup): Promise<void> {
    const wanted = this.listPeers(topology, group).filter(({ node }) =>
      this.isWantedAmongEquals(topology, group, node),
    );
    const next = await this.awaitSuccessor(topology, group, wanted);
    if (next !== undefined) group.transferLeadership(next.replica);
  }

  private async transferByPriority(topology: Topology, group: LocalGroup): Promise<void> {
    const ownRank = rankNode(topology, this.options.node);
    const isBetter = (node: NodeId): boolean => {
      const rank = rankNode(topology, node);
      return rank === ownRank ? this.isWantedAmongEquals(topology, group, node) : rank > ownRank;
    };
    const expected = this.expectedLeaders.get(group);
    this.expectedLeaders.delete(group);
    if (expected !== undefined && isBetter(expected))
      this.failures.recordLostLeadership(expected, group.id);
    const candidates = this.listPeers(topology, group).filter(
      ({ node }) =>
        this.mustLeave(group) || (isBetter(node) && !this.failures.mustWait(node, group.id)),
    );
    const next = await this.awaitSuccessor(topology, group, candidates);
    if (next !== undefined && group.transferLeadership(next.replica))
      this.expectedLeaders.set(group, next.node);
  }

  /** A node with a nearly full disk may have to stop, so any other replica should lead its shards. */
  private mustLeave({ id }: LocalGroup): boolean {
    return id !== metadataGroup && this.options.isDiskFull(this.options.node);
  }

  /** Returns true if `node` should take over although its priority equals that of this node. */
  private isWantedAmongEquals(topology: Topology, group: LocalGroup, node: NodeId): boolean {
    return this.mustLeave(group) || findShard(topology, group.id)?.replicas[0]?.node === node;
  }

  /** Lists the group's other replicas that are fit to lead, in the order of the topology. */
  private listPeers(topology: Topology, { id }: LocalGroup): readonly ReplicaRecord[] {
    const { node: own, isConnected, isDiskFull } = this.options;
    const replicas = id === metadataGroup ? topology.metadata : findShard(topology, id)?.replicas;
    return (replicas ?? []).filter(
      ({ node }) => node !== own && !isDiskFull(node) && isConnected(node),
    );
  }

  /** Resolves to the ready candidate of the highest priority, if there is one. */
  private awaitSuccessor(
    topology: Topology,
    group: LocalGroup,
    candidates: readonly ReplicaRecord[],
  ): Promise<ReplicaRecord | undefined> {
    const urgency = this.mustLeave(group) ? 'required' : 'optional';
    return this.successors.choose(group, sortByRank(topology, candidates), urgency);
  }
}

function sortByRank(topology: Topology, replicas: readonly ReplicaRecord[]): ReplicaRecord[] {
  return replicas.toSorted((a, b) => rankNode(topology, b.node) - rankNode(topology, a.node));
}

function rankNode(topology: Topology, node: NodeId): number {
  const priority = getPriority(topology, node);
  const isDraining = findNode(topology, node)?.state === 'draining';
  return isDraining ? Math.min(priority, drainingRankMax) : priority;
}
