/**
 * Reconciles a group's Raft membership with the topology. The group's leader repeatedly asks for
 * the next single step, so a leader change in between needs no special handling:
 *
 *   add missing replicas as learners -> Raft promotes them -> remove unlisted members
 *
 * No voter is removed before all desired replicas are voters, so a replica that is being replaced
 * keeps voting until its successor does. There is one exception: a node hosts only one replica per
 * group, so an old replica is removed first if a desired replica needs its node.
 *
 * The learners on read replicas are added and removed whenever the voters need no step. No step
 * waits for them.
 */
import {
  isJoint,
  noReplica,
  isReader,
  type Member,
  type Membership,
  type MembershipChange,
  type NodeId,
  type RaftStatus,
  type ReplicaId,
} from '../../raft/index.js';
import type { ReplicaRecord } from '../meta/topology/topology.js';

export interface DesiredMembers {
  /** The desired replicas, from the group's record in the topology. */
  readonly replicas: readonly ReplicaRecord[];
  /** The desired learners on read replicas, from the same record. */
  readonly readers?: readonly ReplicaRecord[];
  /**
   * The `next.replica` counter of the same topology. Ids at or above it were allocated by a newer
   * topology.
   */
  readonly nextReplicaId: number;
  readonly isConnected: (node: NodeId) => boolean;
}

export type MembershipStep =
  | { readonly kind: 'change'; readonly change: MembershipChange }
  /** The leader itself must be removed, so it first transfers leadership to one of the candidates. */
  | { readonly kind: 'handOver'; readonly candidates: readonly ReplicaRecord[] };

type RemainingMembers = Pick<DesiredMembers, 'replicas' | 'isConnected'>;

type LeaderStatus = Pick<RaftStatus, 'id' | 'role' | 'commitIndex' | 'membership' | 'transferTo'>;

/**
 * Returns true if the members are exactly the desired voters and readers. This is a cheap check
 * that avoids computing the Raft status.
 */
export function isMembershipReconciled(
  membership: Membership,
  replicas: readonly ReplicaRecord[],
  readers: readonly ReplicaRecord[] = [],
): boolean {
  return (
    !isJoint(membership) &&
    membership.members.length === replicas.length + readers.length &&
    readers.every(({ replica }) => isReader(membership, replica)) &&
    replicas.every(({ replica }) => membership.incoming.includes(replica))
  );
}

/**
 * Returns the next membership step for the leader, or undefined if none is needed or possible now.
 */
export function nextMembershipStep(
  status: LeaderStatus,
  desired: DesiredMembers,
): MembershipStep | undefined {
  if (!canChangeMembership(status) || isTopologyOutdated(status, desired)) return undefined;
  return planVoterStep(status, desired) ?? planReaderStep(status, desired);
}

/** Removes the unlisted readers, and adds each missing one whose node has no other member. */
function planReaderStep(
  { membership: { index: basedOn, membership } }: LeaderStatus,
  { readers = [] }: DesiredMembers,
): MembershipStep | undefined {
  const remove = membership.learners.filter(
    (id) => isReader(membership, id) && !readers.some(({ replica }) => replica === id),
  );
  const staying = membership.members.filter(({ id }) => !remove.includes(id));
  const addLearners = readers
    .filter(({ node }) => !staying.some((member) => member.node === node))
    .map(({ replica, node }): Member => ({ id: replica, node, isReader: true }));
  if (remove.length + addLearners.length === 0) return undefined;
  return { kind: 'change', change: { basedOn, addVoters: [], addLearners, remove } };
}

function planVoterStep(status: LeaderStatus, desired: DesiredMembers): MembershipStep | undefined {
  const { index: basedOn, membership } = status.membership;
  const unchanged = { basedOn, addVoters: [], addLearners: [], remove: [] };
  const present = new Set(membership.members.map(({ id }) => id));
  const blocking = membership.members.filter((member) => blocksDesiredReplica(member, desired));
  if (blocking.length > 0) {
    const remainingVoters = membership.members.filter(
      (member) => membership.incoming.includes(member.id) && !blocking.includes(member),
    );
    return planRemoval(
      status,
      blocking.map(({ id }) => id),
      remainingVoters.map(({ id, node }) => ({ replica: id, node })),
      desired,
    );
  }
  const missing = desired.replicas.filter(({ replica }) => !present.has(replica));
  if (missing.length > 0) {
    const addLearners = missing.map(({ replica, node }) => ({ id: replica, node }));
    return { kind: 'change', change: { ...unchanged, addLearners } };
  }
  const named = new Set(desired.replicas.map(({ replica }) => replica));
  const remove = [...present].filter((id) => !named.has(id) && !isReader(membership, id));
  if (!desired.replicas.every(({ replica }) => membership.incoming.includes(replica))) {
    // A withdrawn learner leaves at once. Raft would otherwise promote it, and enlarge the quorum.
    const learners = remove.filter((id) => membership.learners.includes(id));
    if (learners.length === 0) return undefined;
    return { kind: 'change', change: { ...unchanged, remove: learners } };
  }
  return remove.length === 0 ? undefined : planRemoval(status, remove, desired.replicas, desired);
}

/** Returns true if the member occupies a node on which the topology wants a different replica. */
function blocksDesiredReplica({ id, node }: Member, { replicas }: DesiredMembers): boolean {
  const inPlace = replicas.find((each) => each.node === node);
  return inPlace !== undefined && inPlace.replica !== id;
}

/**
 * Plans the removal of members, provided that a majority of `remainingVoters` is connected. A
 * leader that must remove itself transfers leadership instead.
 */
function planRemoval(
  status: LeaderStatus,
  remove: readonly ReplicaId[],
  remainingVoters: readonly ReplicaRecord[],
  { isConnected }: DesiredMembers,
): MembershipStep | undefined {
  const remaining = { replicas: remainingVoters, isConnected };
  if (!isMajorityConnected(status, remaining)) return undefined;
  if (remove.includes(status.id))
    return {
      kind: 'handOver',
      candidates: remainingVoters.filter(({ node }) => isConnected(node)),
    };
  const basedOn = status.membership.index;
  return { kind: 'change', change: { basedOn, addVoters: [], addLearners: [], remove } };
}

function canChangeMembership({ role, transferTo, membership, commitIndex }: LeaderStatus): boolean {
  return (
    role === 'leader' &&
    transferTo === noReplica &&
    !isJoint(membership.membership) &&
    membership.index <= commitIndex
  );
}

/**
 * Returns true if the group has a member that the topology does not know yet. Enforcing such a
 * stale topology would undo a newer change.
 */
function isTopologyOutdated(
  { membership }: LeaderStatus,
  { replicas, nextReplicaId }: DesiredMembers,
): boolean {
  return (
    replicas.length === 0 || membership.membership.members.some(({ id }) => id >= nextReplicaId)
  );
}

/**
 * Returns true if a majority of the remaining voters is connected. Otherwise the removal would
 * never commit, and the group would lose its quorum.
 */
function isMajorityConnected(
  { id }: LeaderStatus,
  { replicas, isConnected }: RemainingMembers,
): boolean {
  const live = replicas.filter(({ replica, node }) => replica === id || isConnected(node));
  return live.length > replicas.length / 2;
}
