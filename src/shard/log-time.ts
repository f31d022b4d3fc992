/**
 * The time with which a leader stamps its commands (rules D22, D70).
 *
 * The leader estimates the wall-clock time with its monotonic clock, and corrects the estimate only when a majority of the
 * voters' clocks contradicts it. So one wrong clock changes nothing. Log time is that estimate, except that it never goes
 * back: where it is ahead, `TimeScale` lets the wall clock catch up.
 */
import type { ClockRange } from '../group/clock-range.js';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import { slew, TimeScale, type ShardTime } from './time-scale.js';

/** How often a leader checks the voters' clocks. */
const checkEveryMs = 1000;
/** Smaller differences are within the error of the readings, which cross the network. */
const toleranceMs = 250;
/** A step forward expires keys and cannot be undone, so the clocks must be ahead in so many checks in a row. */
const checksBeforeStep = 3;
/** Operators are told of larger differences. */
export const reportedSkewMs = 2000;
/** An election that advances log time by more is logged. Less may be the time for which all nodes were stopped. */
const downtimeMsMax = 24 * 3_600_000;

export class LogTime {
  private readonly clock: Clock;
  private readonly log: Log;
  private cancelChecks: Cancel = () => undefined;
  /** The estimate of the wall clock was `baseMs` at the monotonic time `sinceMs`. */
  private baseMs = 0;
  private sinceMs = 0;
  private scale = TimeScale.identity;
  /** The newest log time that this replica has applied, and the monotonic time at which it did. */
  private appliedMs = 0;
  private appliedAtMs = 0;
  /** By how much the clocks were ahead in the latest checks. */
  private leadsMs: number[] = [];

  constructor(clock: Clock, log: Log) {
    this.clock = clock;
    this.log = log;
  }

  /** Called on every replica after it has applied commands, so that a new leader knows how long the shard was idle. */
  observe(appliedMs: number): void {
    if (appliedMs === this.appliedMs) return;
    this.appliedMs = appliedMs;
    this.appliedAtMs = this.clock.monotonicMs();
  }

  /** Called at an election. `appliedMs` is 0 in a log without commands. */
  startLeading(appliedMs: number, readClocks: () => ClockRange): void {
    const { earliestMs, latestMs } = readClocks();
    this.observe(appliedMs);
    const idleMs = appliedMs === 0 ? 0 : Math.floor(this.clock.monotonicMs() - this.appliedAtMs);
    const isUnknown = appliedMs === 0 && !Number.isFinite(earliestMs);
    const expectedMs = isUnknown ? this.clock.wallMs() : appliedMs + idleMs;
    if (appliedMs > 0 && earliestMs - expectedMs > downtimeMsMax)
      this.reportStep(earliestMs - expectedMs);
    this.resetEstimate(
      Math.min(Math.max(expectedMs, earliestMs), latestMs),
      appliedMs + slew(idleMs),
    );
    this.stop();
    this.cancelChecks = this.clock.every(checkEveryMs, () => {
      this.checkClocks(readClocks());
    });
  }

  /** Called when the leadership ends. */
  stop(): void {
    this.cancelChecks();
  }

  /** Returns the log time in whole ms since 1970; never below `appliedMs`. */
  now(appliedMs: number): number {
    return this.logTimeAt(this.wallMs(), appliedMs);
  }

  /** As `now`, with the wall-clock time of the same moment. */
  read(appliedMs: number): ShardTime {
    const wallMs = this.wallMs();
    const logMs = this.logTimeAt(wallMs, appliedMs);
    return { wallMs, logMs, scale: this.scale };
  }

  private checkClocks({ earliestMs, latestMs }: ClockRange): void {
    const { wallMs, logMs } = this.read(this.appliedMs);
    const leadMs = earliestMs - wallMs;
    this.leadsMs = leadMs > toleranceMs ? [...this.leadsMs, leadMs] : [];
    if (wallMs - latestMs > toleranceMs) this.resetEstimate(latestMs, logMs);
    else if (this.leadsMs.length >= checksBeforeStep) {
      const correctedMs = wallMs + Math.min(...this.leadsMs);
      if (correctedMs - logMs > reportedSkewMs) this.reportStep(correctedMs - logMs);
      this.resetEstimate(correctedMs, logMs);
    }
  }

  private reportStep(stepMs: number): void {
    this.log(
      'warn',
      { stepMs: Math.floor(stepMs) },
      'log time steps forward to the clocks of the nodes, which shortens running TTLs: check that the clocks are right',
    );
  }

  private wallMs(): number {
    return this.baseMs + Math.floor(this.clock.monotonicMs() - this.sinceMs);
  }

  private logTimeAt(wallMs: number, appliedMs: number): number {
    const logMs = this.scale.toLogTime(wallMs);
    if (logMs >= appliedMs) return logMs;
    // An earlier leader's entry, or a slot that came from another shard, brought a later time.
    this.scale = new TimeScale(wallMs, appliedMs);
    return appliedMs;
  }

  private resetEstimate(wallMs: number, logMsMin: number): void {
    this.baseMs = Math.floor(wallMs);
    this.sinceMs = this.clock.monotonicMs();
    this.scale = new TimeScale(this.baseMs, logMsMin);
    this.leadsMs = [];
    const aheadMs = logMsMin - this.baseMs;
    if (aheadMs > reportedSkewMs)
      this.log(
        'warn',
        { aheadMs },
        'log time is ahead of the clocks of the nodes, and runs 5 % slower until they meet: check that the clocks are right',
      );
  }
}
