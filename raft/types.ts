/**
 * Basic types of the Raft algorithm: terms, indexes, ids, entries, hard state and membership.
 *
 * Terms and indexes are plain numbers; decoders check that they are safe integers. At a million entries per
 * second, 2^53 lasts 285 years. Index 0 means "none", because the first entry of a log has index 1 (paper,
 * figure 2). Ids are branded, so that the compiler rejects one kind of id in place of another.
 */

/** A Raft term. It is 0 before the first election and increases with each campaign. */
export type Term = number;

/** Position of an entry in a group's log, from 1. 0 means "none". */
export type LogIndex = number;

/**
 * Identifies the latest forced recovery of a group, or is 0 if there was none. Each recovery raises it.
 * Replicas of different generations act as separate groups with a shared history, so two recoveries
 * must never get the same generation.
 */
export type Generation = number;

/** Identifies a server process of the cluster. The range is 1 to 2^32-1. */
export type NodeId = number & { readonly __brand: 'NodeId' };

/** Identifies a Raft group in messages and on disk. The metadata group is 0, and shards start at 1. */
export type GroupId = number & { readonly __brand: 'GroupId' };

/**
 * Identifies a member of one group, from 1 to 2^32-1. A group never reuses an id, so a replica that is
 * removed and added again on the same node cannot pick up its old log or vote. The membership maps each
 * replica id to its node.
 */
export type ReplicaId = number & { readonly __brand: 'ReplicaId' };

/** Stands for "no known leader" or "no vote cast". No replica has this id. */
export const noReplica = 0 as ReplicaId;

/** The largest node, group or replica id, because ids are stored in 32 bits. */
const idMax = 0xffff_ffff;

function assertId(kind: string, value: number, min: number): void {
  if (!Number.isInteger(value) || value < min || value > idMax) {
    throw new RangeError(`${kind} must be an integer from ${min} to ${idMax}, got ${value}`);
  }
}

/** Checks and brands a node id. Throws RangeError outside 1 to 2^32-1. */
export function nodeId(value: number): NodeId {
  assertId('node id', value, 1);
  return value as NodeId;
}

/** Checks and brands a group id. Throws RangeError outside 0 to 2^32-1. */
export function groupId(value: number): GroupId {
  assertId('group id', value, 0);
  return value as GroupId;
}

/** Checks and brands a replica id. Throws RangeError outside 1 to 2^32-1. */
export function replicaId(value: number): ReplicaId {
  assertId('replica id', value, 1);
  return value as ReplicaId;
}

/**
 * The type of a log entry. These numbers are stored on disk and sent over the network.
 *
 * - `noop`: appended by a new leader (paper §8, thesis §6.4); `data` is empty.
 * - `command`: `data` is opaque to Raft and goes to the state machine.
 * - `membership`: `data` is `encodeMembership(...)`. The membership takes effect when it is appended (thesis
 *   §4.1), and is rolled back if the entry is truncated.
 */
export const EntryKind = { noop: 0, command: 1, membership: 2 } as const;
export type EntryKind = (typeof EntryKind)[keyof typeof EntryKind];

/** An entry of the Raft log. It is immutable, so its creator must not modify `data` afterwards. */
export interface Entry {
  readonly index: LogIndex;
  readonly term: Term;
  readonly kind: EntryKind;
  readonly data: Uint8Array;
}

/**
 * The state that must survive a crash (paper, figure 2, "persistent state"). The commit index is only a hint,
 * which lets a restarted replica apply entries before it hears from a leader.
 */
export interface HardState {
  readonly term: Term;
  /** The candidate this member voted for in `term`, or `noReplica`. */
  readonly vote: ReplicaId;
  /** The commit index, which may lag behind the real one. */
  readonly commit: LogIndex;
}

/** One member of a group and the node that hosts it. */
export interface Member {
  readonly id: ReplicaId;
  readonly node: NodeId;
  /** A reader is a learner that is never promoted. The field is absent for other members. */
  readonly isReader?: true;
}

/**
 * The configuration of a group. It is a joint configuration when `outgoing` is not empty: then every decision
 * needs a majority of `incoming` and a majority of `outgoing` (paper §6, thesis §4.3).
 *
 * All arrays are sorted by replica id and have no duplicates. `members` lists each replica of the other
 * arrays once, with its node. A replica is never both an incoming voter and a learner. `learnersNext` are
 * outgoing voters that become learners when the joint configuration ends.
 */
export interface Membership {
  /** The voters. In a joint configuration, these are the new voters (C-new). */
  readonly incoming: readonly ReplicaId[];
  /** The old voters (C-old) of a joint configuration, and otherwise empty. */
  readonly outgoing: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
  /** The outgoing voters that become learners when the joint configuration ends. */
  readonly learnersNext: readonly ReplicaId[];
  /** If set, the leader leaves the joint configuration automatically once it is committed. */
  readonly autoLeave: boolean;
  readonly members: readonly Member[];
}

/** A membership together with the index of the entry (or snapshot) that introduced it. */
export interface MembershipAt {
  readonly index: LogIndex;
  readonly membership: Membership;
}

/** Consecutive entries of one term, from index `from` up to the start of the next run. */
export interface TermRun {
  /** The index of the first entry with this term. */
  readonly from: LogIndex;
  readonly term: Term;
}

/** Describes a snapshot of the state machine that includes all entries up to `index`, whose term is `term`. */
export interface SnapshotMeta {
  readonly index: LogIndex;
  readonly term: Term;
  /** The membership in effect at `index`, with the index of the entry that introduced it. */
  readonly membership: MembershipAt;
}
