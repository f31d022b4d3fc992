/**
 * The leader's replication progress and flow control for one follower, as in etcd/raft's `Progress`.
 *
 * - `probe`: the matching index is unknown, so only one append is in flight.
 * - `replicate`: appends are pipelined; `next` runs ahead of `match` within a message and byte limit.
 * - `snapshot`: the follower needs compacted entries, so no appends are sent until it has a snapshot.
 *
 * Transitions:
 * - probe -> replicate: a reply shows where the logs match.
 * - replicate -> probe: a rejection or a broken connection shows that an append was lost.
 * - any -> snapshot: the needed entries are compacted, or the follower's state machine is unusable.
 * - snapshot -> probe: the snapshot transfer succeeded or failed.
 * - snapshot -> replicate: an acknowledgement shows that the leader's log can continue from there.
 *
 * Invariant: match < next, and match <= lastIndex. `match` is confirmed and decides commits. `next` is an
 * estimate and only decides which entries are sent (paper, figure 2; pipelining, thesis §10.2.1).
 */
import type { QuarantineState } from '../message.js';
import type { LogIndex, ReplicaId } from '../types.js';

/** The progress of the rebuild of a quarantined follower, which rebuilds.ts explains. */
export interface Rebuild {
  readonly phase: 'checking' | 'draining' | 'sending';
  /** The log index that this phase waits for: the leader's last index when the phase began. */
  readonly index: LogIndex;
  /** A member counts as running once it has answered a later heartbeat round than this one. */
  readonly round: number;
  /** The rebuild starts over at this tick, unless the snapshot is being sent. */
  readonly untilTick: number;
}

/** The replication state of one follower. It lasts until the leader steps down or the follower is removed. */
export class Progress {
  readonly id: ReplicaId;
  learner: boolean;
  /** True for a learner that is never promoted. */
  isReader = false;
  /**
   * The highest index known to be durable on the follower and to match the leader's log. It never decreases.
   */
  match: LogIndex = 0;
  /** The index of the next entry to send to the follower. */
  next: LogIndex;
  state: 'probe' | 'replicate' | 'snapshot' = 'probe';
  /** True while a probe is in flight. An unanswered probe is repeated after the next heartbeat round. */
  probeInFlight = false;
  /** The heartbeat round in which the last probe was sent. */
  probeRound = 0;
  /** True while entries for this follower are being read from disk. */
  fetching = false;
  /** True if the follower has replied since the last quorum check (thesis §6.2). */
  active = false;
  /** The highest heartbeat round that the follower has acknowledged in this term. */
  round = 0;
  /** The leader's last index when this learner's current catch-up round began (thesis §4.2.1). */
  catchUpIndex: LogIndex = 0;
  /** The quarantine state in the follower's latest heartbeat reply. */
  quarantine: QuarantineState | undefined;
  rebuild: Rebuild | undefined;
  /** The tick at which this learner's current catch-up round began. */
  catchUpSinceTick = 0;
  /** The unacknowledged appends in the `replicate` state, ordered by their last index. */
  private readonly inflights: { readonly last: LogIndex; readonly bytes: number }[] = [];
  inflightBytes = 0;

  constructor(id: ReplicaId, next: LogIndex, learner: boolean) {
    this.id = id;
    this.next = next;
    this.learner = learner;
  }

  /**
   * Returns true if no further append may be sent now. The limits bound how much a stalled follower
   * has to queue, and how much sent data a rejection wastes. For example, 256 messages of 64 KiB
   * are 16 MiB.
   */
  isPaused(messagesMax: number, bytesMax: number): boolean {
    if (this.fetching || this.state === 'snapshot') return true;
    if (this.state === 'probe') return this.probeInFlight;
    return this.inflights.length >= messagesMax || this.inflightBytes >= bytesMax;
  }

  /** True if the follower must get no append, although the log could continue from its position. */
  get isPausedForRebuild(): boolean {
    return this.rebuild !== undefined && this.rebuild.phase !== 'checking';
  }

  /** Records a sent append and advances `next` optimistically. A probe does not advance `next`. */
  recordSent(last: LogIndex, bytes: number): void {
    if (this.state === 'probe') {
      this.probeInFlight = true;
      return;
    }
    this.next = last + 1;
    this.inflights.push({ last, bytes });
    this.inflightBytes += bytes;
  }

  /**
   * Records an acknowledgement up to `index`, and returns true if it advanced `match`. Late or duplicate
   * replies never lower `match`, because a replica does not lose durable entries under the same id.
   */
  recordAcknowledged(index: LogIndex): boolean {
    while (this.inflights.length > 0 && (this.inflights[0]?.last ?? 0) <= index) {
      this.inflightBytes -= this.inflights.shift()?.bytes ?? 0;
    }
    this.next = Math.max(this.next, index + 1);
    if (index <= this.match) return false;
    this.match = index;
    return true;
  }

  /** Switches to probing at `next`, but never at or below `match`. Appends in flight are treated as lost. */
  becomeProbe(next: LogIndex): void {
    this.resetInflights();
    this.state = 'probe';
    this.next = Math.max(next, this.match + 1);
    this.probeInFlight = false;
  }

  /** Switches to pipelined replication after the matching index has been found. */
  becomeReplicate(): void {
    this.resetInflights();
    this.state = 'replicate';
    this.next = this.match + 1;
  }

  /** Pauses appends until the follower has received a snapshot. Heartbeats continue. */
  becomeSnapshot(): void {
    this.resetInflights();
    this.state = 'snapshot';
  }

  private resetInflights(): void {
    this.inflights.length = 0;
    this.inflightBytes = 0;
    this.fetching = false;
  }
}
