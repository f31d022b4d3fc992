/**
 * Adaptive linger for group commit. Most clients send their next write as soon as they get a reply.
 * If the next command were proposed at once, they would miss it and split into two groups that wait
 * for each other's syncs. For example, after replying to 64 writes, the batcher waits up to 2 ms
 * for 64 new ones.
 *
 * Distant or slow clients do not return in time, so a wasted wait disables lingering with
 * exponential backoff.
 */

/** The maximum linger time. Timers count whole milliseconds, so a 1 ms timer could fire at once. */
export const lingerMsMax = 2;
/** A batch waits for more writes only within this time after the last replies were sent. */
const lingerWindowMs = 5;
/** The minimum number of expected writes that justifies a timer. */
const expectedWritesMin = 8;
/**
 * After a wait that did not collect the expected writes, some commands are proposed without
 * waiting. Their number starts at one and doubles up to this limit.
 */
const backoffMax = 256;

export class LingerPolicy {
  private expectedWrites = 0;
  private backoffCommands = 0;
  private commandsLeftToSkip = 0;
  private answeredAtMs = 0;
  private readonly nowMs: () => number;

  constructor(nowMs: () => number) {
    this.nowMs = nowMs;
  }

  /**
   * Records that a command was answered. `writes` counts its own writes and those queued after it.
   */
  onCommandAnswered(writes: number): void {
    this.expectedWrites = this.commandsLeftToSkip === 0 && writes >= expectedWritesMin ? writes : 0;
    if (this.commandsLeftToSkip > 0) this.commandsLeftToSkip--;
    if (this.expectedWrites > 0) this.answeredAtMs = this.nowMs();
  }

  /** Returns true if a batch that has `writes` writes should wait for more. */
  shouldLinger(writes: number): boolean {
    return writes < this.expectedWrites && this.nowMs() - this.answeredAtMs <= lingerWindowMs;
  }

  /** Records that a batch of `writes` writes was proposed, and adjusts the backoff. */
  onBatchProposed(writes: number): void {
    if (this.expectedWrites === 0) return;
    const wasWasted = writes < this.expectedWrites;
    this.backoffCommands = wasWasted
      ? Math.min(2 * this.backoffCommands + 1, backoffMax)
      : this.backoffCommands >> 1;
    this.commandsLeftToSkip = wasWasted ? this.backoffCommands : 0;
    this.expectedWrites = 0;
  }
}
