/**
 * Reads from the status of a group's replicas which nodes vote, and which of those have the data.
 *
 * The topology says only which replicas a group should have. For example, when the only replica
 * of a shard moves from node 1 to node 2, it lists node 2 at once. But node 1 remains the only voter
 * until node 2 has copied the shard.
 */
import type { GroupStatusMessage } from '../../proto/messages.js';

type Membership = Pick<GroupStatusMessage, 'voters' | 'outgoingVoters'>;

/** Lists the sets of nodes of which a quorum needs a majority each. A joint configuration has two. */
export function listVoterSets({ voters, outgoingVoters = [] }: Membership): readonly number[][] {
  return outgoingVoters.length === 0 ? [voters] : [voters, outgoingVoters];
}

/** Lists the nodes that vote in either half of a membership, in ascending order. */
export function listVoters(membership: Membership): readonly number[] {
  return [...new Set(listVoterSets(membership).flat())].sort((a, b) => a - b);
}

/** Returns true if the nodes that pass `counts` are a quorum of the membership. */
export function isQuorum(membership: Membership, counts: (node: number) => boolean): boolean {
  return listVoterSets(membership).every(
    (voters) => 2 * voters.filter(counts).length > voters.length,
  );
}

/**
 * Returns true if a replica is one of the leader's voters. A node that is listed as a voter may have
 * lost that replica, and host its empty successor.
 */
export function isVotingReplica(replica: GroupStatusMessage, leader: GroupStatusMessage): boolean {
  return leader.voterReplicas.includes(replica.replicaId);
}

/**
 * Returns true if a replica cannot follow the leader before it has installed a snapshot. It does not
 * know that itself while the snapshot waits for its turn, or is being sent.
 */
export function needsSnapshot(
  replica: GroupStatusMessage,
  leader: GroupStatusMessage | undefined,
): boolean {
  return replica.restoring || replica.lastIndex + 1 < (leader?.firstIndex ?? 0);
}

/** Returns true if a replica can acknowledge the leader's entries, even if it is quarantined. */
export function isWorkingVoter(
  replica: GroupStatusMessage | undefined,
  leader: GroupStatusMessage,
): boolean {
  return (
    replica !== undefined && isVotingReplica(replica, leader) && !needsSnapshot(replica, leader)
  );
}
