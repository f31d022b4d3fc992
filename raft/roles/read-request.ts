/**
 * ReadIndex in two messages: a follower's request counts as its reply to a heartbeat round (thesis §6.4).
 *
 * Invariant: a leader gives a read index only if no newer leader had been elected when the request was sent.
 * For example, of three voters, the leader and the requester are a majority, so the leader answers at once.
 *
 * 1. The request carries the leader's term, and the leader is still in that term when it arrives. A vote is
 *    sent only once its term is durable, so neither of them had voted in a later term when the request was sent.
 * 2. The first newer leader has all that this one has committed, including an entry of this term. At most one
 *    membership is uncommitted, so that leader is elected under this one's membership or its predecessor.
 * 3. The quorums of those two memberships intersect. So if the leader and the requester are a quorum, that
 *    election needs a vote of one of them, and ends after the request was sent.
 *
 * The leader's commit index therefore covers every write that was acknowledged before the request was sent.
 * No step depends on time, so delays, duplicates and leadership transfers change nothing. But a request proves
 * nothing about a later moment: it confirms no other read, and does not extend the read lease.
 */
import { voteResult } from '../quorum.js';
import type { Membership, ReplicaId } from '../types.js';

/** Returns true if the leader and the requester are a majority of each active voter set. */
export function isConfirmedByRequest(
  membership: Membership,
  leader: ReplicaId,
  requester: ReplicaId,
): boolean {
  return voteResult(membership, (voter) => voter === leader || voter === requester) === 'won';
}
