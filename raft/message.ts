/**
 * The messages that members of a Raft group exchange, as a union discriminated by `type`. All messages start
 * with the same header fields in the same order, so that each type has one V8 hidden class.
 *
 * `from` and `to` are replica ids. A replica drops and counts messages addressed to another id, so a delayed
 * message cannot reach a replica that was removed and added again under a new id.
 *
 * Any message may be lost, duplicated, reordered or delayed by minutes. There are no RPCs: a reply is an
 * ordinary message and carries everything needed to interpret it.
 */
import type { Entry, LogIndex, ReplicaId, SnapshotMeta, Term } from './types.js';

interface MessageHeader<T extends string> {
  readonly type: T;
  readonly from: ReplicaId;
  readonly to: ReplicaId;
  /** The sender's term. A `preVote` carries the term of the planned campaign, which is one higher. */
  readonly term: Term;
}

/** RequestVote (paper, figure 2), or its pre-vote form, which raises no term (thesis §9.6). */
export interface VoteRequest extends MessageHeader<'vote' | 'preVote'> {
  readonly lastIndex: LogIndex;
  readonly lastTerm: Term;
  /** True if the old leader requested this campaign. Voters then ignore that leader's read lease. */
  readonly transfer: boolean;
}

/**
 * Reply to a vote or pre-vote request. A denied pre-vote carries the voter's term, a granted one the
 * requested term.
 */
export interface VoteReply extends MessageHeader<'voteReply' | 'preVoteReply'> {
  readonly granted: boolean;
}

/** AppendEntries (paper, figure 2). An empty append probes the follower or updates its commit index. */
export interface AppendRequest extends MessageHeader<'append'> {
  readonly prevIndex: LogIndex;
  readonly prevTerm: Term;
  /** The leader's commit index. */
  readonly commit: LogIndex;
  readonly entries: readonly Entry[];
}

/**
 * Reply to an append. If accepted, `index` is the last index that is known to match the leader's log and is
 * durable on the follower. If rejected, `index` repeats the request's `prevIndex`, and (hintIndex, hintTerm)
 * is the follower's estimate of where the logs agree (paper §5.3, last paragraphs).
 *
 * A rejection with `index` 0 requests a snapshot; no real conflict can occur at index 0. A follower sends it
 * when its state machine is damaged or partly restored, which log entries cannot repair.
 */
export interface AppendReply extends MessageHeader<'appendReply'> {
  readonly index: LogIndex;
  readonly rejected: boolean;
  /** In a rejection, the last index at which the follower's log could match the leader's. */
  readonly hintIndex: LogIndex;
  /** The term of the follower's entry at `hintIndex`. */
  readonly hintTerm: Term;
}

/** Keeps followers from campaigning. Replies to `round` confirm leadership for the reads of that round. */
export interface Heartbeat extends MessageHeader<'heartbeat'> {
  /**
   * The lower of the receiver's match index and the leader's commit index. The receiver can adopt
   * this value without a consistency check.
   */
  readonly commit: LogIndex;
  /** The sequence number of this round of heartbeats within the leader's term, from 1. */
  readonly round: number;
  /** True if this is the last heartbeat before the leader stops heartbeats in an idle group. */
  readonly quiet: boolean;
}

/**
 * The state of a member whose state machine is damaged while its log is intact.
 *
 * - `held`: the member keeps its state.
 * - `rebuild`: the member asks for a snapshot that replaces its state, and accepts appends until then.
 * - `installing`: the member has given up its state, and accepts no appends until it has a snapshot.
 */
export type QuarantineState = 'held' | 'rebuild' | 'installing';

/** The quarantine states that the driver can set. Only the Raft core enters `installing`. */
export type QuarantineMode = Exclude<QuarantineState, 'installing'>;

/**
 * Reply to a heartbeat. `round` echoes the heartbeat's round, which proves that the sender still followed
 * this leader after that round began. Round 0 with a higher term tells a stale leader to step down; no
 * heartbeat has round 0.
 */
export interface HeartbeatReply extends MessageHeader<'heartbeatReply'> {
  /** The sequence number of the heartbeat round that is being answered. */
  readonly round: number;
  /** The sender's quarantine state, if any. In an unsolicited report of that state, `round` is 0. */
  readonly quarantine?: QuarantineState;
}

/**
 * InstallSnapshot (paper, figure 13). This message carries only the metadata; the driver transfers the
 * snapshot data separately.
 */
export interface SnapshotRequest extends MessageHeader<'snapshot'> {
  readonly snapshot: SnapshotMeta;
}

/**
 * Tells an up-to-date follower to campaign immediately, for a leadership transfer (thesis §3.10). The
 * leader's read lease ends when it sends this message, whatever the result of the campaign.
 */
export interface TimeoutNow extends MessageHeader<'timeoutNow'> {
  /** An unused field, which is always 0. */
  readonly reserved: 0;
}

/**
 * A follower's request for a read index. The leader replies once it has confirmed its leadership (thesis
 * §6.4). The request counts as its sender's confirmation, so it may serve only reads that began before it.
 */
export interface ReadIndexRequest extends MessageHeader<'readIndex'> {
  /** Identifies the read. A replica never reuses a context, not even for a retry or after a restart. */
  readonly context: string;
}

/**
 * Reply to a read index request. It has `refused` set and index 0 if the replica is not leader or cannot
 * serve reads yet.
 */
export interface ReadIndexReply extends MessageHeader<'readIndexReply'> {
  /** The id of the read, copied from the request. */
  readonly context: string;
  /** The index that the follower must apply before it serves the read. */
  readonly index: LogIndex;
  readonly refused: boolean;
}

/**
 * Any Raft message. A new message type also needs a case in core.ts, message-check.ts and
 * test/raft/support/describe.ts.
 */
export type Message =
  | VoteRequest
  | VoteReply
  | AppendRequest
  | AppendReply
  | Heartbeat
  | HeartbeatReply
  | SnapshotRequest
  | TimeoutNow
  | ReadIndexRequest
  | ReadIndexReply;

export type MessageType = Message['type'];
