/**
 * Decides when a replica that the topology no longer lists may be deleted.
 *
 * Invariant: a replica that its group may count on is deleted only once another replica has shown a
 * committed membership without it. The topology says only which members are desired, and a replica's
 * own log can be behind. For example, a leader counts a learner's vote as soon as it has appended the
 * promotion. If that learner deleted itself before the entry arrived, the group could lose its quorum.
 */
import type { GroupStatusMessage } from '../../proto/messages.js';
import { isReader, type GroupId, type NodeId, type ReplicaId } from '../../raft/index.js';
import type { Group } from '../group/group.js';
import {
  findRunningReplacement,
  findShard,
  metadataGroup,
  type ReplicaRecord,
  type Topology,
} from '../meta/topology/topology.js';

/**
 * A replica that was offline during its removal is never notified. So after each run of this many
 * rounds without a leader, it asks the other nodes.
 */
const roundsPerQuestion = 10;

type Replica = Pick<
  Group<unknown>,
  'id' | 'replica' | 'isLeader' | 'leaderNode' | 'status' | 'wakeUp'
>;

export type ReportedReplica = Pick<
  GroupStatusMessage,
  'groupId' | 'commitIndex' | 'membershipCommitted' | 'voterReplicas' | 'learnerReplicas'
>;

/** Returns the status of the replicas on another node. Rejects if that node does not answer. */
export type FetchReplicas = (node: NodeId) => Promise<readonly ReportedReplica[]>;

export class OrphanedReplicas {
  private readonly fetchReplicas: FetchReplicas;
  /** Counts, for each unlisted replica, the consecutive rounds in which it has had no leader. */
  private readonly leaderlessRounds = new WeakMap<Replica, number>();
  /**
   * Has the local replicas whose removal another replica has confirmed, with the index of their own
   * membership at that time. A later membership may have added them again.
   */
  private readonly confirmed = new WeakMap<Replica, number>();

  constructor(fetchReplicas: FetchReplicas) {
    this.fetchReplicas = fetchReplicas;
  }

  /** `LocalShards` calls this in each round of its reconciliation, with all local replicas. */
  observe(topology: Topology, replicas: Iterable<Replica>): void {
    let replies: readonly Promise<readonly ReportedReplica[]>[] | undefined;
    for (const group of replicas) {
      const isUnwanted = isOrphaned(topology, group.id, group.replica);
      // A quiescent replica that was removed while offline would never notice that it has no leader.
      if (isUnwanted) group.wakeUp();
      const isAlone = isUnwanted && group.leaderNode === undefined;
      const rounds = isAlone ? (this.leaderlessRounds.get(group) ?? 0) + 1 : 0;
      this.leaderlessRounds.set(group, rounds);
      if (rounds === 0 || rounds % roundsPerQuestion !== 0) continue;
      // A status lists all replicas of its node, so the questions of one round share it.
      replies ??= this.askAllNodes(topology);
      for (const reply of replies) this.confirmFrom(group, reply);
    }
  }

  mayDelete(topology: Topology, group: Replica): boolean {
    if (!isOrphaned(topology, group.id, group.replica) || group.isLeader) return false;
    const { membership: latest, commitIndex, outdatedBy } = group.status();
    const { membership, index } = latest;
    // A replica from before a forced recovery of its group (an outdated generation) is no longer a
    // member, whatever its own log says.
    if (outdatedBy > 0 || isReader(membership, group.replica)) return true;
    // A leader promotes only a learner whose own log has the entry that added it.
    const isMember = membership.members.some(({ id }) => id === group.replica);
    return (!isMember && index <= commitIndex) || this.confirmed.get(group) === index;
  }

  /**
   * The group's actual voters may be on any node, because the topology may list only replicas that have
   * yet to catch up. A node that does not answer confirms nothing, and is asked again later.
   */
  private askAllNodes({ nodes }: Topology): readonly Promise<readonly ReportedReplica[]>[] {
    const members = nodes.filter(({ state }) => state !== 'removed');
    return members.map(({ id }) => this.fetchReplicas(id).catch(() => []));
  }

  private confirmFrom(group: Replica, reply: Promise<readonly ReportedReplica[]>): void {
    const { index } = group.status().membership;
    const provesRemoval = (other: ReportedReplica): boolean =>
      other.groupId === group.id &&
      other.membershipCommitted &&
      // A replica that lags may not know yet that this one has become a member.
      other.commitIndex >= index &&
      other.voterReplicas.length > 0 &&
      !other.voterReplicas.includes(group.replica) &&
      !other.learnerReplicas.includes(group.replica);
    void reply.then((others) => {
      if (others.some(provesRemoval)) this.confirmed.set(group, index);
    });
  }
}

/**
 * Returns true if the topology lists the replica neither as a member nor as the old replica of a
 * running replacement. A replica id that the topology has not allocated yet is not orphaned: the
 * topology is merely stale.
 */
function isOrphaned(topology: Topology, id: GroupId, replica: ReplicaId): boolean {
  return (
    !isDesiredMember(topology, id, replica) &&
    findRunningReplacement(topology, id)?.from.replica !== replica
  );
}

/** Returns true if the topology lists the replica as a member, or is too old to know its id. */
export function isDesiredMember(topology: Topology, id: GroupId, replica: ReplicaId): boolean {
  if (replica >= topology.next.replica) return true;
  const matches = (each: ReplicaRecord): boolean => each.replica === replica;
  if (id === metadataGroup) return topology.metadata.some(matches);
  const shard = findShard(topology, id);
  return shard?.replicas.some(matches) === true || shard?.readers?.some(matches) === true;
}
