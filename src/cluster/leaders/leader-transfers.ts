/**
 * Places leaders by leadership transfer (Raft thesis §3.10). Any voter may win an election. It then
 * hands over to an up-to-date voter of a higher priority, or to the shard's preferred leader if that
 * has the same priority. A leader never steps down without such a successor (D650).
 *
 * For example, the nodes have the priorities 100, 50 and 0, and the first one fails. If the third
 * wins the election, it serves requests until the second has caught up and taken over.
 */
import type { GroupId, NodeId, ReplicaId } from '../../../raft/index.js';
import type { Group } from '../../group/group.js';
import { getPriority, usesPriorities } from '../../meta/topology/priorities.js';
import { findNode, findShard, metadataGroup } from '../../meta/topology/topology.js';
import type { ReplicaRecord, Topology } from '../../meta/topology/topology.js';
import type { Clock } from '../../runtime/clock.js';
import { pollUntil } from '../../runtime/retry.js';
import { FailureHistory } from './failure-history.js';

/**
 * A successor must reach the leader's commit index of a given moment within a round trip plus this
 * time. Under load, a distant follower never has the latest commit index, because nearer ones form
 * the quorum. The limit is low because writes wait during a transfer until the successor has caught up.
 */
const successorLagMsMax = 250;
const pollIntervalMs = 50;

/** A draining node is about to lose its replicas, so it ranks only above nodes of priority 0. */
const drainingRankMax = 0.5;

type LocalGroup = Pick<
  Group<unknown>,
  'id' | 'distanceMs' | 'isLeader' | 'leaderNode' | 'status' | 'transferLeadership'
>;

interface LeaderTransfersOptions {
  readonly node: NodeId;
  readonly clock: Clock;
  readonly isConnected: (node: NodeId) => boolean;
  readonly isDiskFull: (node: NodeId) => boolean;
}

export class LeaderTransfers {
  private readonly options: LeaderTransfersOptions;
  private readonly groups: ReadonlyMap<GroupId, LocalGroup>;
  private readonly failures: FailureHistory;
  /** Each group's expected leader: its last known leader, or the target of its last transfer. */
  private readonly expectedLeaders = new WeakMap<LocalGroup, NodeId>();
  private isClosed = false;

  /** `groups` holds this node's replicas, and the caller keeps it up to date. */
  constructor(options: LeaderTransfersOptions, groups: ReadonlyMap<GroupId, LocalGroup>) {
    this.options = options;
    this.groups = groups;
    this.failures = new FailureHistory(options.clock);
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

  /** Chooses the next leaders before a graceful stop. Raft chooses for the groups that are left out. */
  async chooseSuccessors(topology: Topology): Promise<ReadonlyMap<GroupId, ReplicaId>> {
    const successors = new Map<GroupId, ReplicaId>();
    if (!usesPriorities(topology)) return successors;
    await Promise.all(
      this.listLedGroups().map(async (group) => {
        const steady = this.listPeers(topology, group).filter(
          ({ node }) => !this.failures.mustWait(node, group.id),
        );
        const next = await this.awaitSuccessor(topology, group, steady);
        if (next !== undefined) successors.set(group.id, next.replica);
      }),
    );
    return successors;
  }

  close(): void {
    this.isClosed = true;
  }

  private listLedGroups(): readonly LocalGroup[] {
    return [...this.groups.values()].filter(({ isLeader }) => isLeader);
  }

  private async transferAmongEquals(topology: Topology, group: LocalGroup): Promise<void> {
    const wanted = this.listPeers(topology, group).filter(({ node }) =>
      this.isWantedAmongEquals(topology, group, node),
    );
    if (wanted.length === 0) return;
    // On a local network, a follower that keeps up often has the latest commit index, so no wait is needed.
    const next =
      group.distanceMs === 0
        ? findCaughtUp(group, wanted)
        : await this.awaitSuccessor(topology, group, wanted);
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

  /** Resolves to the candidate of the highest priority that catches up in time, if any does. */
  private async awaitSuccessor(
    topology: Topology,
    group: LocalGroup,
    candidates: readonly ReplicaRecord[],
  ): Promise<ReplicaRecord | undefined> {
    if (candidates.length === 0) return undefined;
    const ranked = candidates.toSorted(
      (a, b) => rankNode(topology, b.node) - rankNode(topology, a.node),
    );
    const { commitIndex } = group.status();
    const hasEnded = (): boolean => this.isClosed || !this.groups.has(group.id) || !group.isLeader;
    await pollUntil(
      this.options.clock,
      { intervalMs: pollIntervalMs, timeoutMs: successorLagMsMax + group.distanceMs },
      () => hasEnded() || findCaughtUp(group, ranked, commitIndex) === ranked[0],
    );
    return hasEnded() ? undefined : findCaughtUp(group, ranked, commitIndex);
  }
}

function rankNode(topology: Topology, node: NodeId): number {
  const priority = getPriority(topology, node);
  const isDraining = findNode(topology, node)?.state === 'draining';
  return isDraining ? Math.min(priority, drainingRankMax) : priority;
}

/**
 * Finds the first candidate that is a voter in service, responds, and has the log up to `index`,
 * which defaults to the commit index.
 */
function findCaughtUp(
  group: LocalGroup,
  candidates: readonly ReplicaRecord[],
  index?: number,
): ReplicaRecord | undefined {
  const { progress, commitIndex } = group.status();
  const ready = progress
    .filter((peer) => !peer.learner && peer.quarantine === undefined)
    .filter((peer) => peer.recentlyActive && peer.match >= (index ?? commitIndex));
  return candidates.find(({ replica }) => ready.some(({ id }) => id === replica));
}
