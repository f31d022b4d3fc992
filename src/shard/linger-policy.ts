/**
 * Most clients send their next write as soon as they have a reply. If a command left at once behind the last one, they would
 * miss it, and fall into two halves that wait for each other's syncs. So the next command waits for them, briefly.
 *
 * Clients that are far away, or write at a pace of their own, do not return in time. Then no command waits for a while.
 */

/** The longest wait. Timers count whole milliseconds, so one of 1 may fire at once. */
export const returnMsMax = 2;
/** A write that comes so long after the replies waits for no other. */
const lateMs = 5;
/** Fewer writes are not worth a timer. */
const writesMin = 8;
/** Commands that do not wait after a wait in vain: one at first, and twice as many each time. */
const pauseMax = 256;

export class ReturningWriters {
  private expected = 0;
  private pause = 0;
  private pauseLeft = 0;
  private answeredAtMs = 0;
  private readonly nowMs: () => number;

  constructor(nowMs: () => number) {
    this.nowMs = nowMs;
  }

  /** Notes that a command was answered. `writes`: its own, and those that were gathered behind it. */
  expect(writes: number): void {
    this.expected = this.pauseLeft === 0 && writes >= writesMin ? writes : 0;
    if (this.pauseLeft > 0) this.pauseLeft--;
    if (this.expected > 0) this.answeredAtMs = this.nowMs();
  }

  /** Tells whether a command of so many writes should wait for more. */
  areMissing(writes: number): boolean {
    return writes < this.expected && this.nowMs() - this.answeredAtMs <= lateMs;
  }

  /** Notes that a command of so many writes leaves. */
  leave(writes: number): void {
    if (this.expected === 0) return;
    const isInVain = writes < this.expected;
    this.pause = isInVain ? Math.min(2 * this.pause + 1, pauseMax) : this.pause >> 1;
    this.pauseLeft = isInVain ? this.pause : 0;
    this.expected = 0;
  }
}
