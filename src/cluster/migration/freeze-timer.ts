/**
 * Measures how long a migration's slots have been frozen, and keeps the durations of recent
 * freezes.
 */
import type { Clock } from '../../runtime/clock.js';

const freezeHistoryMax = 1000;

export class FreezeTimer {
  private readonly clock: Clock;
  /** The monotonic start time of the current freeze, or undefined if no slot is frozen. */
  private sinceMs: number | undefined;
  private readonly history: number[] = [];
  private lastFreezeMs = 0;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Starts timing a freeze from now, discarding any earlier start time. */
  restart(): void {
    this.sinceMs = this.clock.monotonicMs();
  }

  /** Starts timing a freeze unless the timer is already running. */
  startIfIdle(): void {
    this.sinceMs ??= this.clock.monotonicMs();
  }

  /** Stops the timer without recording a duration, because the slots were not handed over. */
  cancel(): void {
    this.sinceMs = undefined;
  }

  /** Stops the timer and records the duration. Called once the target serves the slots. */
  finish(): void {
    if (this.sinceMs === undefined) return;
    this.lastFreezeMs = Math.round(this.elapsedMs);
    this.sinceMs = undefined;
    this.history.push(this.lastFreezeMs);
    if (this.history.length > freezeHistoryMax) this.history.shift();
  }

  get isRunning(): boolean {
    return this.sinceMs !== undefined;
  }

  /** The duration of the current freeze, or 0 if no slot is frozen. */
  get elapsedMs(): number {
    return this.sinceMs === undefined ? 0 : this.clock.monotonicMs() - this.sinceMs;
  }

  /** The freeze durations of the most recent handovers, oldest first. */
  get recentDurationsMs(): readonly number[] {
    return this.history;
  }

  /**
   * The duration of the last freeze, which still has to be reported to the metadata group. It is 0
   * once reported, or if another driver began that freeze.
   */
  get unreportedMs(): number {
    return this.lastFreezeMs;
  }

  markReported(): void {
    this.lastFreezeMs = 0;
  }
}
