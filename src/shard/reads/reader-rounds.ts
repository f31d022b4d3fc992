/**
 * The ReadIndex rounds of a read replica. No commit waits for such a replica, so it can fall far
 * behind its leader.
 *
 * Invariant: a read waits at most `lagWaitMsMax` for the replica, and then goes to the leader.
 * For example, if the replica's disk stalls, the first reads are forwarded after a second, and later
 * ones at once, until the late rounds have ended.
 */
import type { Group, ReadOutcome } from '../../group/group.js';
import type { Clock } from '../../runtime/clock.js';
import { notAppliedError } from '../../runtime/errors.js';

/** The maximum wait for a ReadIndex round. It is half the timeout of the client library's first attempt. */
export const lagWaitMsMax = 1000;

/** A read replica gives this answer to a read while it lags. `Router` then passes the read to the leader. */
export const laggingReaderError = notAppliedError(
  'KV_NOT_LEADER',
  'this read replica is behind, so only the leader of the shard can serve the read',
);

export type RoundOutcome = ReadOutcome | { readonly kind: 'lagging' };

interface WaitingRead {
  readonly dueMs: number;
  readonly done: (outcome: RoundOutcome) => void;
}

export class ReaderRounds {
  private readonly group: Pick<Group<unknown>, 'readIndex'>;
  private readonly clock: Clock;
  /** The reads that are waiting for a ReadIndex round, oldest first. */
  private readonly waitingReads = new Set<WaitingRead>();
  /** The number of reads that were forwarded to the leader and whose ReadIndex round is still pending. */
  private lateCount = 0;
  private hasTimer = false;
  private isRefreshing = false;

  constructor(group: ReaderRounds['group'], clock: Clock) {
    this.group = group;
    this.clock = clock;
  }

  /** Requests a read index for one read. Calls `done` exactly once and never synchronously. */
  readIndex(options: { readonly lease: boolean }, done: WaitingRead['done']): void {
    if (this.lateCount > 0) return queueMicrotask(() => done({ kind: 'lagging' }));
    const read = { dueMs: this.clock.monotonicMs() + lagWaitMsMax, done };
    this.waitingReads.add(read);
    if (!this.hasTimer) this.startTimer(lagWaitMsMax);
    this.group.readIndex(options, (outcome) => {
      if (this.waitingReads.delete(read)) done(outcome);
      else this.lateCount--;
    });
  }

  /**
   * Starts a round for which no read waits, so that the next stale reads find the replica fresh
   * (refresh-ahead). If the round fails, a later read runs its own, and reports the error.
   */
  refreshAhead(): void {
    if (this.isRefreshing) return;
    this.isRefreshing = true;
    this.group.readIndex({ lease: false }, () => {
      this.isRefreshing = false;
    });
  }

  /** Starts the timer that all reads share, which is cheaper than one timer for each read. */
  private startTimer(ms: number): void {
    this.hasTimer = true;
    this.clock.after(ms, () => this.releaseLateReads(), { keepsProcessAlive: false });
  }

  private releaseLateReads(): void {
    const nowMs = this.clock.monotonicMs();
    for (const read of this.waitingReads) {
      if (read.dueMs > nowMs) return this.startTimer(Math.ceil(read.dueMs - nowMs));
      this.waitingReads.delete(read);
      this.lateCount++;
      read.done({ kind: 'lagging' });
    }
    this.hasTimer = false;
  }
}
