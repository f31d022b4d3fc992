/**
 * Chooses the followers that receive a heartbeat round for reads. A quorum is enough to confirm leadership
 * (thesis §6.4), so a leader with many rounds per tick contacts only the followers that replied first last
 * time. To the other followers this looks like a lost message.
 *
 * If a chosen follower fails or stalls, the leader contacts all followers on the next tick, or in the next
 * round once several rounds are unanswered.
 */
import type { RaftOptions } from '../options.js';
import type { Progress } from './progress.js';

const unconfirmedRoundsMax = 2;

export class ReadQuorumSelector {
  private readonly options: RaftOptions;
  /** The followers whose replies confirmed the last heartbeat round. */
  private fastestPeers: readonly Progress[] = [];
  /** The number of heartbeat rounds started for reads in this tick. */
  private roundsThisTick = 0;
  /** The last round that was sent to only a subset of the followers. */
  private lastPartialRound = 0;
  private confirmedRound = 0;

  constructor(options: RaftOptions) {
    this.options = options;
  }

  /** Returns the followers to contact in this round, or undefined to contact all. */
  selectPeers(round: number): readonly Progress[] | undefined {
    const { busyAfter = Infinity } = this.options;
    if (
      ++this.roundsThisTick <= busyAfter ||
      round - 1 - this.confirmedRound > unconfirmedRoundsMax
    )
      return undefined;
    this.lastPartialRound = round;
    return this.fastestPeers;
  }

  /** Records that a quorum has confirmed `round`, and remembers which followers replied. */
  confirm(round: number, allPeers: readonly Progress[]): void {
    this.confirmedRound = round;
    this.fastestPeers = allPeers.filter((peer) => peer.round >= round);
  }

  /**
   * Starts a new tick. Returns true if a round that went to only some followers is still
   * unconfirmed, so that all followers must be contacted.
   */
  tick(): boolean {
    const isOverdue = this.lastPartialRound > this.confirmedRound;
    this.roundsThisTick = 0;
    this.lastPartialRound = 0;
    return isOverdue;
  }
}
