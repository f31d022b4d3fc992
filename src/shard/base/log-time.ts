/**
 * Log time: the monotonic timestamp with which a leader stamps its commands.
 *
 * The leader estimates wall-clock time with its monotonic clock, and corrects the estimate only
 * when a majority of the voters' clocks contradicts it. For example, one of three clocks can jump
 * by a year without any effect.
 *
 * Invariant: log time never goes backwards. If it is ahead of the estimate, `TimeScale` slows it
 * until they meet.
 */
import type { ClockRange } from '../../group/clock-range.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import { toSlewedDurationMs, TimeScale, type ShardTime } from './time-scale.js';

/** The interval at which a leader checks the voters' clocks. */
const clockCheckIntervalMs = 1000;
/** Clock differences up to this size are ignored, because the readings include network delay. */
const toleranceMs = 250;
/**
 * Moving time forward expires keys irreversibly, so the voters' clocks must be ahead in this many
 * consecutive checks first.
 */
const checksBeforeClockJump = 3;
/** Clock skew above this size is reported to operators. */
export const skewWarningThresholdMs = 2000;
/**
 * An election that advances log time by more than this logs a warning. A smaller step may be
 * ordinary downtime.
 */
const downtimeMsMax = 24 * 3_600_000;

export class LogTime {
  private readonly clock: Clock;
  private readonly log: Log;
  private cancelChecks: Cancel = () => undefined;
  /** The wall clock was estimated as `baseWallMs` at the monotonic time `baseMonotonicMs`. */
  private baseWallMs = 0;
  private baseMonotonicMs = 0;
  private scale = TimeScale.identity;
  /** The newest log time that this replica has applied, and the monotonic time at which it did. */
  private appliedMs = 0;
  private appliedAtMs = 0;
  /** The amounts by which the voters' clocks were ahead in the latest consecutive checks. */
  private recentClockOffsetsMs: number[] = [];

  constructor(clock: Clock, log: Log) {
    this.clock = clock;
    this.log = log;
  }

  /** Called on every replica after it has applied commands, so that a new leader knows how long the shard was idle. */
  observeAppliedTime(appliedMs: number): void {
    if (appliedMs === this.appliedMs) return;
    this.appliedMs = appliedMs;
    this.appliedAtMs = this.clock.monotonicMs();
  }

  /**
   * Initializes the clock estimate after an election. `appliedMs` is 0 if the log has no commands.
   */
  startLeading(appliedMs: number, readClocks: () => ClockRange): void {
    const { earliestMs, latestMs } = readClocks();
    this.observeAppliedTime(appliedMs);
    const idleMs = appliedMs === 0 ? 0 : Math.floor(this.clock.monotonicMs() - this.appliedAtMs);
    const isUnknown = appliedMs === 0 && !Number.isFinite(earliestMs);
    const expectedMs = isUnknown ? this.clock.wallMs() : appliedMs + idleMs;
    if (appliedMs > 0 && earliestMs - expectedMs > downtimeMsMax)
      this.warnOfClockJump(earliestMs - expectedMs);
    this.resetEstimate(
      Math.min(Math.max(expectedMs, earliestMs), latestMs),
      appliedMs + toSlewedDurationMs(idleMs),
    );
    this.stop();
    this.cancelChecks = this.clock.every(clockCheckIntervalMs, () => {
      this.checkClocks(readClocks());
    });
  }

  /** Stops the periodic clock checks when leadership ends. */
  stop(): void {
    this.cancelChecks();
  }

  /** Returns the log time in whole Unix ms, which is never below `appliedMs`. */
  now(appliedMs: number): number {
    return this.logTimeAt(this.estimateWallMs(), appliedMs);
  }

  /** Returns the current log time together with the corresponding wall-clock time. */
  read(appliedMs: number): ShardTime {
    const wallMs = this.estimateWallMs();
    const logMs = this.logTimeAt(wallMs, appliedMs);
    return { wallMs, logMs, scale: this.scale };
  }

  private checkClocks({ earliestMs, latestMs }: ClockRange): void {
    const { wallMs, logMs } = this.read(this.appliedMs);
    const leadMs = earliestMs - wallMs;
    this.recentClockOffsetsMs = leadMs > toleranceMs ? [...this.recentClockOffsetsMs, leadMs] : [];
    if (wallMs - latestMs > toleranceMs) this.resetEstimate(latestMs, logMs);
    else if (this.recentClockOffsetsMs.length >= checksBeforeClockJump) {
      const correctedMs = wallMs + Math.min(...this.recentClockOffsetsMs);
      if (correctedMs - logMs > skewWarningThresholdMs) this.warnOfClockJump(correctedMs - logMs);
      this.resetEstimate(correctedMs, logMs);
    }
  }

  private warnOfClockJump(stepMs: number): void {
    this.log(
      'warn',
      { stepMs: Math.floor(stepMs) },
      'log time steps forward to the clocks of the nodes, which shortens running TTLs: check that the clocks are right',
    );
  }

  private estimateWallMs(): number {
    return this.baseWallMs + Math.floor(this.clock.monotonicMs() - this.baseMonotonicMs);
  }

  private logTimeAt(wallMs: number, appliedMs: number): number {
    const logMs = this.scale.toLogTime(wallMs);
    if (logMs >= appliedMs) return logMs;
    // An earlier leader's entry or an imported slot has moved the applied log time ahead of the
    // estimate.
    this.scale = new TimeScale(wallMs, appliedMs);
    return appliedMs;
  }

  private resetEstimate(wallMs: number, logMsMin: number): void {
    this.baseWallMs = Math.floor(wallMs);
    this.baseMonotonicMs = this.clock.monotonicMs();
    this.scale = new TimeScale(this.baseWallMs, logMsMin);
    this.recentClockOffsetsMs = [];
    const aheadMs = logMsMin - this.baseWallMs;
    if (aheadMs > skewWarningThresholdMs)
      this.log(
        'warn',
        { aheadMs },
        'log time is ahead of the clocks of the nodes, and runs 5 % slower until they meet: check that the clocks are right',
      );
  }
}
