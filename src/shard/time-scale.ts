/**
 * Converts between wall-clock time and a shard's log time (rule D71). Both are the same unless log time is ahead, for
 * example after the clocks were wrong. Log time never goes back, so it is slewed, as NTP slews a clock: it advances by
 * 19 ms in 20 until the wall clock has caught up. One hour ahead, it meets the wall clock again after 20 hours.
 *
 * The conversion knows this whole course. A key that is to expire at a wall-clock time gets the log time of that moment.
 */

/** Log time that is ahead loses one millisecond in so many. */
const slewPeriodMs = 20;

export class TimeScale {
  static readonly identity = new TimeScale(0, 0);
  private readonly wallMs: number;
  private readonly logMs: number;

  /** Takes both times of one moment, in whole ms since 1970. */
  constructor(wallMs: number, logMs: number) {
    this.wallMs = wallMs;
    this.logMs = logMs;
  }

  /** Returns the log time at a wall-clock time. */
  toLogTime(wallMs: number): number {
    if (this.logMs <= this.wallMs) return wallMs;
    return Math.max(wallMs, this.logMs + slew(wallMs - this.wallMs));
  }

  /** Returns the first log time that is not reached before a wall-clock time. The expiry 0, "never", stays 0. */
  toLogExpiry(wallMs: number): number {
    return wallMs === 0 ? 0 : this.toLogTime(wallMs - 1) + 1;
  }

  /** Returns the wall-clock time at which a log time is reached. `toLogExpiry` turns it into the same log time again. */
  toWallExpiry(logMs: number): number {
    if (logMs === 0 || this.logMs <= this.wallMs) return logMs;
    const passedMs = logMs - this.logMs;
    return Math.min(logMs, this.wallMs + passedMs + Math.ceil(passedMs / (slewPeriodMs - 1)));
  }
}

/** Returns by how much log time advances at least in a period of whole milliseconds. */
export function slew(periodMs: number): number {
  return periodMs - Math.ceil(periodMs / slewPeriodMs);
}

/** One moment in both times. */
export interface ShardTime {
  readonly wallMs: number;
  readonly logMs: number;
  readonly scale: TimeScale;
}
