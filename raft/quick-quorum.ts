/**
 * Whom a round for reads asks. A quorum is proof enough (thesis §6.4), so a leader with many rounds in a tick asks only the
 * followers that answered first the last time. For the others this looks like a lost message.
 *
 * If one of the chosen fails or stalls, the next tick asks all. So does the next round, once several are unanswered.
 */
import type { RaftOptions } from './options.js';
import type { Progress } from './progress.js';

const unansweredMax = 2;

export class QuickQuorum {
  private readonly options: RaftOptions;
  private peers: readonly Progress[] = [];
  /** Rounds for reads in this tick. */
  private rounds = 0;
  /** The last round that asked only some. */
  private narrowRound = 0;
  private confirmedRound = 0;

  constructor(options: RaftOptions) {
    this.options = options;
  }

  /** Returns the followers to ask in this round; undefined: all. */
  choose(round: number): readonly Progress[] | undefined {
    const { busyAfter = Infinity } = this.options;
    if (++this.rounds <= busyAfter || round - 1 - this.confirmedRound > unansweredMax)
      return undefined;
    this.narrowRound = round;
    return this.peers;
  }

  /** A quorum has just answered the round. */
  confirm(round: number, all: readonly Progress[]): void {
    this.confirmedRound = round;
    this.peers = all.filter((peer) => peer.round >= round);
  }

  /** Returns whether all must be asked now. */
  tick(): boolean {
    const isOverdue = this.narrowRound > this.confirmedRound;
    this.rounds = 0;
    this.narrowRound = 0;
    return isOverdue;
  }
}
