/**
 * The tick clock of one simulated node, with its own offset and rate.
 *
 * The driver collects the due ticks before every input, and not only when its timer fires.
 * Otherwise a node that was paused could serve a read from an expired lease, or process a
 * queued heartbeat and then all missed ticks, and campaign during the lease that it has just
 * confirmed.
 */
export interface ClockSetting {
  /** Milliseconds by which the clock is ahead at the beginning of the run. */
  readonly offsetMs: number;
  /** Local milliseconds per real millisecond. A perfect clock has rate 1. */
  readonly rate: number;
  readonly tickMs: number;
}

export class LocalClock {
  private counted = 0;
  private readonly setting: ClockSetting;
  private readonly trueNow: () => number;

  constructor(setting: ClockSetting, trueNow: () => number) {
    this.setting = setting;
    this.trueNow = trueNow;

    this.skipDue();
  }

  /**
   * Returns the ticks that have passed since the last call, up to `max`. Any excess is discarded.
   */
  takeDue(max: number): number {
    const due = this.passed - this.counted;
    this.counted += due;
    return Math.min(due, max);
  }

  /** Discards all ticks so far. Called when the process starts. */
  skipDue(): void {
    this.counted = this.passed;
  }

  /**
   * The real milliseconds until the next tick, plus a microsecond so that rounding cannot miss it.
   */
  get untilNextMs(): number {
    const { offsetMs, rate, tickMs } = this.setting;
    const next = (this.passed + 1) * tickMs;
    return Math.max(0, (next - offsetMs) / rate - this.trueNow()) + 0.001;
  }

  private get passed(): number {
    const { offsetMs, rate, tickMs } = this.setting;
    return Math.floor((this.trueNow() * rate + offsetMs) / tickMs);
  }
}
