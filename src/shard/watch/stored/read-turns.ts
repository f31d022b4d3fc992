/**
 * Lets a node read one page of stored history at a time, in order of arrival. However many watchers
 * catch up, they therefore use one worker thread and the memory of one read.
 */
import type { Clock } from '../../../observe/clock.js';

/** A read gives up its place after this long, so that its caller does not take the replica for dead. */
const turnWaitMsMax = 500;

export class ReadTurns {
  private readonly clock: Clock;
  /** The functions that start the waiting reads, oldest first. */
  private readonly waiting = new Set<() => void>();
  private isTaken = false;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Runs `read` in its turn. Returns undefined if the turn has not come in time. */
  async run<T>(read: () => Promise<T>): Promise<T | undefined> {
    if (this.isTaken && !(await this.waitForTurn())) return undefined;
    this.isTaken = true;
    try {
      return await read();
    } finally {
      // Small reads run on the event loop, so the next one starts only after other work has run.
      this.clock.atEndOfTick(() => {
        const [startNext] = this.waiting;
        if (startNext === undefined) this.isTaken = false;
        else startNext();
      });
    }
  }

  private waitForTurn(): Promise<boolean> {
    return new Promise((resolve) => {
      const endWait = (hasTurn = true): void => {
        cancelTimer();
        this.waiting.delete(endWait);
        resolve(hasTurn);
      };
      const cancelTimer = this.clock.after(turnWaitMsMax, () => {
        endWait(false);
      });
      this.waiting.add(endWait);
    });
  }
}
