/**
 * Most clients send their next write as soon as they have a reply. If a command left at once behind the last one, they would
 * miss it, and fall into two halves that wait for each other's syncs. So the next command waits for them, briefly.
 *
 * Clients that are far away, or write at a pace of their own, do not return in time. Then no command waits for a while.
 */

/** The longest wait. Timers count whole milliseconds, so one of 1 may fire at once. */
export const lingerMsMax = 2;
/** A write that comes so long after the replies waits for no other. */
const lateMs = 5;
/** Fewer writes are not worth a timer. */
const writesMin = 8;
/** Commands that do not wait after a wait in vain: one at first, and twice as many each time. */
const backoffMax = 256;

export class LingerPolicy {
  private expectedWrites = 0;
  private backoff = 0;
  private backoffLeft = 0;
  private answeredAtMs = 0;
  private readonly nowMs: () => number;

  constructor(nowMs: () => number) {
    this.nowMs = nowMs;
  }

  /** Notes that a command was answered. `writes`: its own, and those that were gathered behind it. */
  onAnswered(writes: number): void {
    this.expectedWrites = this.backoffLeft === 0 && writes >= writesMin ? writes : 0;
    if (this.backoffLeft > 0) this.backoffLeft--;
    if (this.expectedWrites > 0) this.answeredAtMs = this.nowMs();
  }

  /** Tells whether a command of so many writes should wait for more. */
  shouldLinger(writes: number): boolean {
    return writes < this.expectedWrites && this.nowMs() - this.answeredAtMs <= lateMs;
  }

  /** Notes that a command of so many writes leaves. */
  onProposed(writes: number): void {
    if (this.expectedWrites === 0) return;
    const wasWasted = writes < this.expectedWrites;
    this.backoff = wasWasted ? Math.min(2 * this.backoff + 1, backoffMax) : this.backoff >> 1;
    this.backoffLeft = wasWasted ? this.backoff : 0;
    this.expectedWrites = 0;
  }
}
