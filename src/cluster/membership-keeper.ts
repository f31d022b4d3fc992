/**
 * Brings the Raft membership of a shard to what the topology says: looked at again and again by
 * the leader of the shard, one step at a time, so that a leader that is lost in between is no special case.
 *
 *   add what is missing, as learners -> (the core promotes them) -> remove what is not named
 *
 * No replica leaves before all named ones are voters: a replica that is being replaced counts until its
 * successor does. But a node has one replica of a group at a time: where an old one is in the place of
 * one that is named, it goes first, or the other would never come.
 */
import {
  isJoint,
  noReplica,
  type Member,
  type Membership,
  type MembershipChange,
  type NodeId,
  type RaftStatus,
  type ReplicaId,
} from '../../raft/index.js';
import type { ReplicaRecord } from '../meta/topology.js';

export interface DesiredMembers {
  /** Replicas in the shard's record. */
  readonly replicas: readonly ReplicaRecord[];
  /** `next.replica` of the same topology: ids from here on are of a later one. */
  readonly nextReplicaId: number;
  readonly isConnected: (node: NodeId) => boolean;
}

export type MembershipStep =
  | { readonly kind: 'change'; readonly change: MembershipChange }
  /** The leader itself must leave: another one continues from here. */
  | { readonly kind: 'handOver'; readonly to: ReplicaId };

type RemainingMembers = Pick<DesiredMembers, 'replicas' | 'isConnected'>;

type LeaderStatus = Pick<
  RaftStatus,
  'id' | 'role' | 'commitIndex' | 'membership' | 'transferTo' | 'progress'
>;

/** Tells whether the voters are exactly those named, so that no step is left. Cheap. */
export function isMembershipReconciled(
  membership: Membership,
  replicas: readonly ReplicaRecord[],
): boolean {
  return (
    !isJoint(membership) &&
    membership.members.length === replicas.length &&
    replicas.every(({ replica }) => membership.incoming.includes(replica))
  );
}

/** Decides the next step; undefined if there is none, or none is possible now. */
export function nextMembershipStep(
  status: LeaderStatus,
  desired: DesiredMembers,
): MembershipStep | undefined {
  if (!canChangeMembership(status) || isTopologyOutdated(status, desired)) return undefined;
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
  if (!desired.replicas.every(({ replica }) => membership.incoming.includes(replica)))
    return undefined;
  const named = new Set(desired.replicas.map(({ replica }) => replica));
  const remove = [...present].filter((id) => !named.has(id));
  return remove.length === 0 ? undefined : planRemoval(status, remove, desired.replicas, desired);
}

/** An old replica where another one is to be. */
function blocksDesiredReplica({ id, node }: Member, { replicas }: DesiredMembers): boolean {
  const inPlace = replicas.find((each) => each.node === node);
  return inPlace !== undefined && inPlace.replica !== id;
}

/** `stay`: the voters afterwards. */
function planRemoval(
  status: LeaderStatus,
  remove: readonly ReplicaId[],
  remainingVoters: readonly ReplicaRecord[],
  { isConnected }: DesiredMembers,
): MembershipStep | undefined {
  const remaining = { replicas: remainingVoters, isConnected };
  if (!isMajorityConnected(status, remaining)) return undefined;
  if (remove.includes(status.id)) return planLeadershipTransfer(status, remaining);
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

/** A member has an id that the topology does not know yet: it would undo what a later one asked for. */
function isTopologyOutdated(
  { membership }: LeaderStatus,
  { replicas, nextReplicaId }: DesiredMembers,
): boolean {
  return (
    replicas.length === 0 || membership.membership.members.some(({ id }) => id >= nextReplicaId)
  );
}

/** Those who stay can decide: otherwise a removal would never commit, and cost the group its quorum. */
function isMajorityConnected(
  { id }: LeaderStatus,
  { replicas, isConnected }: RemainingMembers,
): boolean {
  const live = replicas.filter(({ replica, node }) => replica === id || isConnected(node));
  return live.length > replicas.length / 2;
}

/**
 * To the one that has most, and by equal logs to the first one named. It must have all that is
 * committed: no proposals are taken while the next leader catches up.
 */
function planLeadershipTransfer(
  { progress, commitIndex }: LeaderStatus,
  { replicas, isConnected }: RemainingMembers,
): MembershipStep | undefined {
  let best: { readonly to: ReplicaId; readonly match: number } | undefined;
  for (const { replica, node } of replicas) {
    const peer = progress.find(({ id }) => id === replica);
    if (peer === undefined || peer.match < commitIndex || !isConnected(node)) continue;
    if (best === undefined || peer.match > best.match) best = { to: replica, match: peer.match };
  }
  return best === undefined ? undefined : { kind: 'handOver', to: best.to };
}
