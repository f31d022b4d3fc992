/**
 * Quorum arithmetic: the highest index (or heartbeat round) that a majority has reached, and the result of a
 * vote. In a joint configuration, both voter sets must agree (paper §6).
 *
 * Raft's safety relies on quorum intersection: any two quorums of a membership share a member, and so do the
 * quorums of a joint configuration and of either of its halves. test/raft/membership.property.test.ts checks
 * this for all quorums.
 */
import type { Membership, ReplicaId } from './types.js';

/** The result of an election. It is `pending` while the missing votes could still decide it. */
export type VoteResult = 'won' | 'lost' | 'pending';

/** A reusable sort buffer. Sorting a fresh copy for each acknowledgement was 7 times slower. */
const sortBuffer: number[] = [];

/** Returns the highest value that more than half of the voters have reached or passed. */
function computeMajorityValue(
  voters: readonly ReplicaId[],
  reached: (id: ReplicaId) => number,
): number {
  const count = voters.length;
  // An empty voter set (the outgoing set of a non-joint configuration) imposes no limit.
  if (count === 0) return Infinity;
  for (let n = 0; n < count; n++) {
    const id = voters[n];
    // Insertion sort, descending: groups have a handful of members.
    const value = id === undefined ? 0 : reached(id);
    let at = n;
    while (at > 0 && (sortBuffer[at - 1] ?? 0) < value) {
      sortBuffer[at] = sortBuffer[at - 1] ?? 0;
      at--;
    }
    sortBuffer[at] = value;
  }
  // In descending order, the value at position floor(count / 2) is the lowest one within a majority.
  return sortBuffer[count >> 1] ?? 0;
}

/**
 * Returns the highest value that a majority of each active voter set has reached, or 0 if there are no
 * voters. The values are match indexes for commits (paper, figure 2) or heartbeat rounds for reads. Learners
 * are not counted.
 */
export function committedIndex(membership: Membership, reached: (id: ReplicaId) => number): number {
  const incoming = computeMajorityValue(membership.incoming, reached);
  const outgoing = computeMajorityValue(membership.outgoing, reached);
  const both = Math.min(incoming, outgoing);
  return both === Infinity ? 0 : both;
}

/** Tallies one voter set. The result is final as soon as the missing votes cannot change it. */
function tallyMajority(
  voters: readonly ReplicaId[],
  vote: (id: ReplicaId) => boolean | undefined,
): VoteResult {
  if (voters.length === 0) return 'won';
  let granted = 0;
  let missing = 0;
  for (const id of voters) {
    const ballot = vote(id);
    if (ballot === undefined) missing++;
    else if (ballot) granted++;
  }
  const majority = (voters.length >> 1) + 1;
  if (granted >= majority) return 'won';
  return granted + missing >= majority ? 'pending' : 'lost';
}

/**
 * Tallies an election. `vote` returns true for granted, false for denied and undefined for no reply yet. In a
 * joint configuration, losing either voter set loses the election (paper §6).
 */
export function voteResult(
  membership: Membership,
  vote: (id: ReplicaId) => boolean | undefined,
): VoteResult {
  const incoming = tallyMajority(membership.incoming, vote);
  const outgoing = tallyMajority(membership.outgoing, vote);
  if (incoming === 'lost' || outgoing === 'lost') return 'lost';
  return incoming === 'won' && outgoing === 'won' ? 'won' : 'pending';
}
