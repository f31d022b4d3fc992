/**
 * ReadIndex and leader leases: linearizable reads without a log entry (thesis §6.4).
 *
 * All reads that arrive between two `ready()` calls share one numbered round of heartbeats. The round is
 * confirmed when a quorum of each active configuration has acknowledged it or a later round. The read index
 * is the commit index at the start of that round. Replies to earlier rounds do not count.
 *
 * This is linearizable: every write acknowledged before the read arrived was committed either by this leader
 * or by an earlier one, and so lies at or below the read index. No newer leader existed at that time, or the
 * quorum would have rejected the heartbeats. ReadIndex does not depend on clocks.
 */
import type { LogIndex, ReplicaId } from '../types.js';

/** The maximum number of pending reads per replica. 65,536 contexts of about 30 bytes stay below 4 MiB. */
export const pendingReadsMax = 65_536;

/** A read that is waiting for its read index to be assigned or confirmed. */
export interface PendingRead {
  /** The unique id of the read. */
  readonly context: string;
  /** The replica that requested the read: the leader itself or a follower. */
  readonly from: ReplicaId;
}

/** A heartbeat round together with the reads that it will confirm. */
interface ReadRound {
  /** The sequence number of the heartbeat round. */
  readonly number: number;
  /** The read index: the commit index at the start of the round. */
  readonly index: LogIndex;
  readonly reads: readonly PendingRead[];
}

/**
 * Tracks the pending reads of one leader. Reads are queued, assigned to a round, then confirmed or rejected.
 */
export class ReadIndexQueue {
  /** Reads that are not yet assigned to a round, including those that wait for the term's first commit. */
  private queuedReads: PendingRead[] = [];
  /** Unconfirmed rounds in ascending order. Each has at least one read, so `pendingReadsMax` bounds them. */
  private readonly rounds: ReadRound[] = [];

  /** True if no read is pending. */
  get isEmpty(): boolean {
    return this.queuedReads.length === 0 && this.rounds.length === 0;
  }

  /** True if some reads are waiting for a new heartbeat round. */
  get hasQueued(): boolean {
    return this.queuedReads.length > 0;
  }

  /** The number of pending reads, which `pendingReadsMax` limits. */
  get length(): number {
    return this.rounds.reduce((sum, round) => sum + round.reads.length, this.queuedReads.length);
  }

  add(read: PendingRead): void {
    this.queuedReads.push(read);
  }

  /** Assigns the queued reads to round `number`. `index` is the commit index before its heartbeats are sent. */
  assignQueuedReadsToRound(number: number, index: LogIndex): void {
    this.rounds.push({ number, index, reads: this.queuedReads });
    this.queuedReads = [];
  }

  /** Releases the reads of all rounds up to and including `number`, in order of arrival. */
  confirm(number: number, release: (read: PendingRead, index: LogIndex) => void): void {
    while (this.rounds.length > 0 && (this.rounds[0]?.number ?? Infinity) <= number) {
      const round = this.rounds.shift();
      for (const read of round?.reads ?? []) release(read, round?.index ?? 0);
    }
  }

  /** Removes and returns all pending reads. Called when the leader steps down. */
  removeAll(): readonly PendingRead[] {
    const all = [...this.rounds.flatMap((round) => round.reads), ...this.queuedReads];
    this.rounds.length = 0;
    this.queuedReads = [];
    return all;
  }
}

/**
 * The leader lease: a period during which no other leader can be elected (thesis §6.4.1). It is counted from
 * when a confirmed heartbeat round was sent, and is shorter than an election timeout by the allowed
 * clock drift.
 *
 * Each follower that acknowledged the round refuses to vote for an election timeout, and a new leader would
 * need one of those votes. So while the read lease lasts, the local commit index is the highest in the group, and
 * reads need no messages.
 *
 * A restarted follower also refuses to vote for that long. Only TimeoutNow overrides the promise, and
 * the leader sends that itself.
 */
export class Lease {
  private readonly leaseTicks: number;
  /**
   * The tick at which each unconfirmed heartbeat round was sent, in ascending order. The list stays
   * short, because a leader without a quorum steps down.
   */
  private readonly unconfirmedRounds: { readonly round: number; readonly tick: number }[] = [];
  /** The tick at which the read lease expires. A late reply to an older round never lowers it. */
  private expiresAtTick = 0;
  /** True once TimeoutNow was sent in this term, because its receiver may be elected during the read lease. */
  private isRevoked = false;

  /** A `leaseTicks` of 0 disables the read lease. */
  constructor(leaseTicks: number) {
    this.leaseTicks = leaseTicks;
  }

  /**
   * Records when a heartbeat round was sent. `tick` must not be later than the real send time; an
   * earlier value only shortens the read lease.
   */
  onRoundSent(round: number, tick: number): void {
    if (this.leaseTicks > 0) this.unconfirmedRounds.push({ round, tick });
  }

  /** Extends the read lease after a quorum of each active configuration has acknowledged `round`. */
  onRoundConfirmed(round: number): void {
    let last: number | undefined;
    while (
      this.unconfirmedRounds.length > 0 &&
      (this.unconfirmedRounds[0]?.round ?? Infinity) <= round
    )
      last = this.unconfirmedRounds.shift()?.tick;
    if (last !== undefined)
      this.expiresAtTick = Math.max(this.expiresAtTick, last + this.leaseTicks);
  }

  /** Expires the read lease when the group becomes quiet. The next confirmed round starts a new lease. */
  expire(): void {
    this.unconfirmedRounds.length = 0;
    this.expiresAtTick = 0;
  }

  /** Disables the read lease for the rest of the term, because a sent TimeoutNow may arrive at any time. */
  revoke(): void {
    this.isRevoked = true;
  }

  /** Returns true if the read lease holds at `tick`, which must not lag behind real time (see `Replica.now`). */
  isValid(tick: number): boolean {
    return !this.isRevoked && this.leaseTicks > 0 && tick < this.expiresAtTick;
  }
}
