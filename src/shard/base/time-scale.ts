/**
 * Clock slewing: converts between wall-clock time and a shard's log time. The two are
 * equal unless log time is ahead, for example after the clocks were wrong.
 *
 * Invariant: log time never goes backwards. As in NTP, it runs slower instead, at 19 ms per 20 ms,
 * until the wall clock catches up. A lead of one hour is gone after 20 hours. The conversion
 * accounts for future slewing, so a key still expires at the requested wall-clock time.
 */

/** While log time is ahead, it loses 1 ms in each period of this length. */
const slewPeriodMs = 20;

export class TimeScale {
  static readonly identity = new TimeScale(0, 0);
  private readonly baseWallMs: number;
  private readonly baseLogMs: number;

  /** Takes the wall-clock time and the log time of the same instant, in whole Unix ms. */
  constructor(wallMs: number, logMs: number) {
    this.baseWallMs = wallMs;
    this.baseLogMs = logMs;
  }

  /** Returns the log time at a wall-clock time. */
  toLogTime(wallMs: number): number {
    if (this.baseLogMs <= this.baseWallMs) return wallMs;
    return Math.max(wallMs, this.baseLogMs + toSlewedDurationMs(wallMs - this.baseWallMs));
  }

  /**
   * Converts a wall-clock expiry to log time, rounding up so that the key never expires early. 0
   * (no expiry) stays 0.
   */
  toLogExpiry(wallMs: number): number {
    return wallMs === 0 ? 0 : this.toLogTime(wallMs - 1) + 1;
  }

  /**
   * Returns the wall-clock time at which a log time is reached. `toLogExpiry` converts it back
   * exactly.
   */
  toWallExpiry(logMs: number): number {
    if (logMs === 0 || this.baseLogMs <= this.baseWallMs) return logMs;
    const passedMs = logMs - this.baseLogMs;
    return Math.min(logMs, this.baseWallMs + passedMs + Math.ceil(passedMs / (slewPeriodMs - 1)));
  }
}

/** Returns the minimum advance of log time during `periodMs` whole milliseconds. */
export function toSlewedDurationMs(periodMs: number): number {
  return periodMs - Math.ceil(periodMs / slewPeriodMs);
}

/** One instant, in both wall-clock time and log time. */
export interface ShardTime {
  readonly wallMs: number;
  readonly logMs: number;
  /** Converts other instants between wall-clock time and log time. */
  readonly scale: TimeScale;
}
