/**
 * Decides from the nodes' status replies which leaders are real, and whether a cluster is healthy.
 *
 * A node's own claim is not enough: a leader that was just partitioned away still calls itself leader
 * until its election timeout. So a leader counts only if a majority of the voters follow it in its
 * term and can reach it.
 */
import type { GroupStatusMessage, StatusReply } from '../../proto/messages.js';
import { slotCount } from '../slots/slot.js';

/** The status of one Raft group on one node. */
export interface Replica {
  readonly node: number;
  readonly status: GroupStatusMessage;
}

/** Returns whether two nodes are on the same side of the current partition. */
export type Reachability = (a: number, b: number) => boolean;

export function listReplicas(replies: readonly StatusReply[]): readonly Replica[] {
  return replies.flatMap(({ nodeId, groups }) =>
    groups.map((status) => ({ node: nodeId, status })),
  );
}

const followsLeader = ({ status }: Replica, leader: Replica): boolean =>
  status.term === leader.status.term && status.leaderNode === leader.node;

/** Returns the other members of the leader's group that can reach the leader. */
function listReachablePeers(
  replicas: readonly Replica[],
  leader: Replica,
  canReach: Reachability,
): readonly Replica[] {
  const { groupId, voters, outgoingVoters = [], learners, readers = [] } = leader.status;
  return replicas.filter(
    ({ node, status }) =>
      status.groupId === groupId &&
      node !== leader.node &&
      [...voters, ...outgoingVoters, ...learners, ...readers].includes(node) &&
      canReach(node, leader.node),
  );
}

/** Maps each Raft group to its leader, if a majority of the group's voters confirms that leader. */
export function findConfirmedLeaders(
  replicas: readonly Replica[],
  canReach: Reachability,
): ReadonlyMap<number, Replica> {
  const confirmed = replicas.filter((leader) => {
    const { role, voters, outgoingVoters = [] } = leader.status;
    if (role !== 'leader') return false;
    const followers = listReachablePeers(replicas, leader, canReach).filter((peer) =>
      followsLeader(peer, leader),
    );
    const isMajorityOf = (nodes: readonly number[]): boolean =>
      2 * [leader, ...followers].filter(({ node }) => nodes.includes(node)).length > nodes.length;
    return isMajorityOf(voters) && (outgoingVoters.length === 0 || isMajorityOf(outgoingVoters));
  });
  return new Map(confirmed.map((leader) => [leader.status.groupId, leader]));
}

/** Evaluates the successive polls of one wait for a healthy cluster. */
export class HealthCheck {
  /**
   * The first commit index seen for each group, which its followers must reach. Under load, they
   * would never reach the latest commit index.
   */
  private readonly catchUpIndexByGroup = new Map<number, number>();

  /** Checks that all slots have confirmed leaders, and that each reachable replica has caught up. */
  isHealthy(replicas: readonly Replica[], canReach: Reachability): boolean {
    const leaders = findConfirmedLeaders(replicas, canReach);
    for (const [groupId, { status }] of leaders)
      if (!this.catchUpIndexByGroup.has(groupId))
        this.catchUpIndexByGroup.set(groupId, status.commitIndex);
    const ledSlots = [...leaders.values()].reduce((sum, { status }) => sum + status.slots, 0);
    return (
      ledSlots >= slotCount &&
      replicas.some(({ status }) => status.kind === 'metadata') &&
      replicas.every(({ status }) => leaders.has(status.groupId)) &&
      [...leaders].every(([groupId, leader]) =>
        listReachablePeers(replicas, leader, canReach).every(
          (peer) =>
            followsLeader(peer, leader) &&
            !peer.status.restoring &&
            peer.status.appliedIndex >= (this.catchUpIndexByGroup.get(groupId) ?? 0),
        ),
      )
    );
  }
}
