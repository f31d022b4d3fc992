/**
 * The candidate role (paper §5.2) and the pre-candidate role (thesis §9.6).
 *
 * A voter grants one vote per term and persists it, while a pre-vote is not binding. So a majority of votes
 * makes a leader, and a majority of pre-votes only makes a candidate. The two kinds of reply are separate
 * message types and never count for each other (core.ts).
 */
import type { Replica } from '../replica.js';
import { voteResult, type VoteResult } from '../quorum.js';
import type { ReplicaId } from '../types.js';

/** Tallies the votes of one campaign. Each campaign gets a new object, so earlier votes never count. */
export class Candidate {
  readonly kind: 'preCandidate' | 'candidate';
  /** The ticks since this campaign started. */
  electionElapsed = 0;
  /** The randomized election timeout in ticks. When it expires, a new campaign starts. */
  readonly electionTimeout: number;
  /** The votes received so far. A candidate's own vote is added only once it is durable. */
  private readonly votes = new Map<ReplicaId, boolean>();
  private readonly replica: Replica;

  constructor(kind: 'preCandidate' | 'candidate', replica: Replica) {
    this.kind = kind;
    this.replica = replica;
    const { electionTicks } = replica.options;
    this.electionTimeout = electionTicks + replica.random.nextInt(electionTicks);
  }

  /** Records a vote and returns the tally. Only the first reply of each voter counts. */
  recordVote(from: ReplicaId, granted: boolean): VoteResult {
    if (!this.votes.has(from)) this.votes.set(from, granted);
    return this.result();
  }

  /**
   * Returns the result of the election so far. Only current voters are counted, although learners and members
   * unaware of their removal also reply. The voter sets cannot change during a campaign, because a
   * candidate's log does not change.
   */
  result(): VoteResult {
    return voteResult(this.replica.membership, (id) => this.votes.get(id));
  }
}
