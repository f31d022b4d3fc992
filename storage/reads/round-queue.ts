/**
 * Orders the prefetch rounds that wait for a reader thread, by fair queueing.
 *
 * The engine does not know its clients, but the reads of one large request arrive in the same
 * event-loop tick. The rounds of a tick therefore form a group, and the groups take turns. For
 * example, a GET that follows an MGET of 1,000 slots waits for one of its rounds, not for all.
 */

export interface WaitingRound {
  readonly keyCount: number;
  readonly start: () => void;
}

export class RoundQueue {
  private readonly urgent: WaitingRound[] = [];
  /** The groups that have rounds, in the order of their next turn. */
  private readonly groups: WaitingRound[][] = [];
  private groupOfTick: WaitingRound[] | undefined;

  /** The round that `shift` would remove. */
  get next(): WaitingRound | undefined {
    return this.urgent[0] ?? this.groups[0]?.[0];
  }

  /** Queues a batch of disk reads. Urgent ones, which Raft's apply loop waits for, go first, in FIFO order. */
  add(round: WaitingRound, isUrgent: boolean): void {
    if (isUrgent) {
      this.urgent.push(round);
      return;
    }
    if (this.groupOfTick === undefined) {
      this.groupOfTick = [];
      setImmediate(() => {
        this.groupOfTick = undefined;
      });
    }
    if (this.groupOfTick.push(round) === 1) this.groups.push(this.groupOfTick);
  }

  shift(): void {
    if (this.urgent.shift() !== undefined) return;
    const group = this.groups.shift();
    group?.shift();
    if (group !== undefined && group.length > 0) this.groups.push(group);
  }
}
