/** Measures how long slots of a migration are frozen: the current ones, and those of the last handovers. */
import type { Clock } from '../../observe/clock.js';

const freezeHistoryMax = 1000;

export class FreezeTimer {
  private readonly clock: Clock;
  /** Start of the freeze, monotonic; undefined: no slot is frozen. */
  private sinceMs: number | undefined;
  private readonly history: number[] = [];
  private lastFreezeMs = 0;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** From now on, and no earlier. */
  restart(): void {
    this.sinceMs = this.clock.monotonicMs();
  }

  /** Notes that slots are frozen; if they were not, the freeze counts from now. */
  startIfIdle(): void {
    this.sinceMs ??= this.clock.monotonicMs();
  }

  /** Notes that no slot is frozen; the frozen ones were not handed over. */
  cancel(): void {
    this.sinceMs = undefined;
  }

  /** Those that stood still are served again, by the target. */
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

  /** 0 if no slot is frozen. */
  get elapsedMs(): number {
    return this.sinceMs === undefined ? 0 : this.clock.monotonicMs() - this.sinceMs;
  }

  /** Freeze times of the last handovers in ms, oldest first. */
  get completedMs(): readonly number[] {
    return this.history;
  }

  /** Freeze time of the last handover, until it is reported; 0 if it began under another driver. */
  get unreportedMs(): number {
    return this.lastFreezeMs;
  }

  markReported(): void {
    this.lastFreezeMs = 0;
  }
}
