/**
 * A monotonic clock that includes time during which the machine was suspended, like CLOCK_BOOTTIME.
 *
 * `performance.now()` reads CLOCK_MONOTONIC, which stops during a suspend (clock_gettime(2)). With
 * that clock alone, a leader that wakes after an hour would still trust its read lease, and a stale
 * replica would seem fresh.
 */

export interface TimeSources {
  /** Returns monotonic milliseconds, excluding suspends. */
  readonly runningMs: () => number;
  /**
   * Returns wall-clock milliseconds. It is cheap to read, and a jump immediately signals a possible
   * suspend.
   */
  readonly wallMs: () => number;
  /**
   * Returns milliseconds since boot, including suspends. It has a resolution of 10 ms and is
   * expensive to read.
   */
  readonly uptimeMs: () => number;
}

/** The interval between uptime checks while the wall clock does not jump. */
const uptimeCheckIntervalMs = 100;
/**
 * Smaller clock differences are ignored. The value is above the resolution of the uptime and far
 * below an election timeout.
 */
const toleranceMs = 30;

export class SuspendAwareClock {
  private readonly sources: TimeSources;
  private readonly initialUptimeOffsetMs: number;
  private suspendedMs = 0;
  private uptimeCheckedAtMs: number;
  private wallOffsetMs: number;

  constructor(sources: TimeSources) {
    this.sources = sources;
    this.initialUptimeOffsetMs = Math.max(...[1, 2, 3].map(() => this.readUptimeOffsetMs()));
    this.uptimeCheckedAtMs = sources.runningMs();
    this.wallOffsetMs = sources.wallMs() - this.uptimeCheckedAtMs;
  }

  /** Returns monotonic milliseconds, including suspends. */
  nowMs(): number {
    const { runningMs, wallMs } = this.sources;
    const now = runningMs();
    const wallOffsetMs = wallMs() - now;
    const jumped = Math.abs(wallOffsetMs - this.wallOffsetMs) > toleranceMs;
    if (jumped || now - this.uptimeCheckedAtMs >= uptimeCheckIntervalMs) {
      this.uptimeCheckedAtMs = now;
      this.wallOffsetMs = wallOffsetMs;
      const suspendedMs = this.readUptimeOffsetMs() - this.initialUptimeOffsetMs;
      if (suspendedMs > this.suspendedMs + toleranceMs) this.suspendedMs = suspendedMs;
    }
    return now + this.suspendedMs;
  }

  /**
   * Returns the uptime minus the monotonic time. The uptime is read first, so a pause between the
   * two reads can only underestimate a suspend, which the next check corrects.
   */
  private readUptimeOffsetMs(): number {
    const uptimeMs = this.sources.uptimeMs();
    return uptimeMs - this.sources.runningMs();
  }
}
