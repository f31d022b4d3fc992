/** Types of the `RawNode` interface: options, the state restored after a restart, results and status. */
import type { QuarantineState } from './message.js';
import type {
  Entry,
  Generation,
  HardState,
  LogIndex,
  Member,
  MembershipAt,
  ReplicaId,
  Term,
  TermRun,
} from './types.js';

/** Configuration of one replica. The `RawNode` constructor validates it. */
export interface RaftOptions {
  readonly id: ReplicaId;
  /** A follower campaigns after [electionTicks, 2 * electionTicks) ticks without hearing from a leader. */
  readonly electionTicks: number;
  /**
   * The heartbeat interval, below `electionTicks`. At a third or less, one lost heartbeat starts no election.
   */
  readonly heartbeatTicks: number;
  /** The read lease duration, counted from when the confirmed heartbeat round was sent. 0 disables leases. */
  readonly leaseTicks: number;
  /** Enables pre-vote (thesis §9.6), so that a member returning from a partition does not disrupt the group. */
  readonly preVote: boolean;
  /** Makes a leader step down when it cannot reach a quorum (thesis §6.2). Leases require this. */
  readonly checkQuorum: boolean;
  /** Proposals larger than this are rejected. */
  readonly entryBytesMax: number;
  /** The maximum size of the entries in one append, at least 1. A larger entry is sent alone. */
  readonly messageBytesMax: number;
  /** The maximum number of unacknowledged appends per follower, at least 1. */
  readonly inflightMessagesMax: number;
  /** The maximum bytes of unacknowledged entries per follower. One message may exceed the limit. */
  readonly inflightBytesMax: number;
  /** A leader with this many uncommitted bytes rejects proposals as overloaded. It always accepts one entry. */
  readonly uncommittedBytesMax: number;
  /** The size of the in-memory window of recent entries. Older entries are read through `Ready.fetches`. */
  readonly windowBytesMax: number;
  /** A leader steps down if its log write or state machine makes no progress for this many ticks. */
  readonly stalledTicksMax: number;
  /**
   * For this many ticks after a restart, the replica grants no vote; 0 for a first start. If any member
   * uses leases, this must be `electionTicks`, the time for which a follower promises not to vote.
   */
  readonly silentTicks: number;
  /**
   * After this many idle ticks, the leader makes the group quiet: heartbeats and elections stop until there
   * is activity or `wake` is called. 0 disables this.
   */
  readonly quietTicks: number;
  /** A learner is promoted if it lags by at most this many entries after a catch-up round. -1 disables this. */
  readonly promoteLagMax: number;
  /**
   * A learner with a larger lag is promoted too, if its catch-up round took at most this many ticks. A
   * distant learner always lags by the entries of one round trip. By default, only the lag counts.
   */
  readonly promoteRoundTicksMax?: number;
  /**
   * A group counts as busy after this many commits or ReadIndex heartbeat rounds in one tick. It
   * then sends fewer messages (commit-throttle.ts, read-quorum.ts). The
   * value must be at least 1; undefined disables this throttling.
   */
  readonly busyAfter?: number | undefined;
  /** The unsigned 32-bit seed for election timeouts, which is the only source of randomness. */
  readonly seed: number;
}

/** The state that is loaded from the Raft log after a restart. `newGroupState` creates it for a new group. */
export interface RestoredState {
  /**
   * Identifies the latest forced recovery of the group, or is 0 if there was none. The value is
   * constant while the replica runs.
   */
  readonly generation: Generation;
  readonly hardState: HardState;
  /** The first index in the log. `firstIndex - 1` is the last index of the snapshot. */
  readonly firstIndex: LogIndex;
  /** Last index on disk, `firstIndex - 1` if the log is empty. */
  readonly lastIndex: LogIndex;
  /** The run-length encoded terms of the indexes from `firstIndex - 1` to `lastIndex`. */
  readonly termRuns: readonly TermRun[];
  /** The memberships in ascending index order, starting with the one in effect at `firstIndex - 1`. */
  readonly memberships: readonly MembershipAt[];
  /** The last entries of the log, to preload into memory. It may be empty. */
  readonly tail: readonly Entry[];
  /** Last index that the state machine has applied; committed entries after it are applied again. */
  readonly appliedIndex: LogIndex;
  /** True if a snapshot restore was interrupted. The replica does not campaign until it installs one. */
  readonly restoring: boolean;
}

/** A request to add voters or learners and to remove members. */
export interface MembershipChange {
  /** The index of the membership that this change is based on. The change is rejected if that is stale. */
  readonly basedOn: LogIndex;
  /**
   * Voters to add. A new replica should join as a learner, as all of Quorate's do. If a group's first change adds it
   * here, it can be elected before it knows a committed membership, and cannot send snapshots without one.
   */
  readonly addVoters: readonly Member[];
  /** Learners to add. The leader promotes all but readers once they have caught up (`promoteLagMax`). */
  readonly addLearners: readonly Member[];
  /** The ids of the voters and learners to remove. */
  readonly remove: readonly ReplicaId[];
}

/**
 * The immediate result of a proposal.
 *
 * - `appended`: the entry is in the leader's log at (term, index), but not yet committed.
 *
 * - `notLeader`: nothing was appended. `leader` is the replica to try, or `noReplica`.
 *
 * - `refused`: nothing was appended. `overloaded`, `transferring` and `membershipPending` are
 *   temporary. `staleMembership` needs a recomputed change. `tooLarge` and
 *   `invalidMembership` are permanent.
 */
export type ProposeResult =
  | { readonly kind: 'appended'; readonly term: Term; readonly index: LogIndex }
  | { readonly kind: 'notLeader'; readonly leader: ReplicaId }
  | {
      readonly kind: 'refused';
      readonly reason:
        | 'tooLarge'
        | 'overloaded'
        | 'transferring'
        | 'membershipPending'
        | 'staleMembership'
        | 'invalidMembership';
    };

/**
 * The immediate result of `readIndex`. After `refused` or `notLeader`, the read will not appear in
 * `Ready.readStates`.
 */
export type ReadIndexResult =
  /** The read index will arrive in `Ready.readStates` under the same context. */
  | { readonly kind: 'pending' }
  /** The read lease is valid: read at this index, then check `leaseValid(term)` again before replying. */
  | { readonly kind: 'lease'; readonly index: LogIndex; readonly term: Term }
  | { readonly kind: 'notLeader'; readonly leader: ReplicaId }
  | { readonly kind: 'refused'; readonly reason: 'overloaded' | 'noQuorumYet' };

/** The role of a replica. A learner has the role `follower`; only the membership marks it as a learner. */
export type Role = 'follower' | 'preCandidate' | 'candidate' | 'leader';

/** A copy of the leader's replication progress for one member. */
export interface ProgressStatus {
  readonly id: ReplicaId;
  /** The highest index known to be replicated on the member. */
  readonly match: LogIndex;
  /** The index of the next entry to send to the member. */
  readonly next: LogIndex;
  readonly state: 'probe' | 'replicate' | 'snapshot';
  readonly learner: boolean;
  /** True if the member has replied since the leader's last quorum check. */
  readonly recentlyActive: boolean;
  /** This field is set if the member has reported a quarantine. It cannot take over the leadership then. */
  readonly quarantine?: QuarantineState;
}

/** A copy of the state of a replica, for status output, metrics and invariant checks. */
export interface RaftStatus {
  readonly id: ReplicaId;
  readonly role: Role;
  /** Identifies the group's latest forced recovery, or is 0 if there was none. */
  readonly generation: Generation;
  /**
   * The generation of a later forced recovery that excluded this replica, or 0. If set, the replica
   * no longer participates.
   */
  readonly outdatedBy: Generation;
  readonly term: Term;
  readonly vote: ReplicaId;
  readonly leader: ReplicaId;
  readonly firstIndex: LogIndex;
  readonly lastIndex: LogIndex;
  readonly persistedIndex: LogIndex;
  readonly commitIndex: LogIndex;
  readonly appliedIndex: LogIndex;
  readonly membership: MembershipAt;
  /** The target of a leadership transfer in progress, or `noReplica`. */
  readonly transferTo: ReplicaId;
  /** True while the state machine is waiting for a snapshot or installing one. */
  readonly restoring: boolean;
  /** True if this replica believes that the group is quiet (idle, without heartbeats). */
  readonly quiet: boolean;
  /** The replication progress of the other members. It is empty unless this replica is leader. */
  readonly progress: readonly ProgressStatus[];
  /** The number of dropped messages, by reason. */
  readonly dropped: Readonly<Record<string, number>>;
}
