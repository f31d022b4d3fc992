/** Measures event loop delay, which shows whether something blocks the event loop. */
import { monitorEventLoopDelay } from 'node:perf_hooks';
import type { Cancel, Clock } from '../runtime/clock.js';

export interface LoopDelay {
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly p999Ms: number;
  readonly maxMs: number;
}

/**
 * The sampling interval. Every sample wakes the process, even an idle one. Shorter delays are
 * detected only occasionally.
 */
const resolutionMs = 20;

/** Measures event loop delay since construction or the last `reset`. */
export class LoopDelayMeter {
  private readonly histogram = monitorEventLoopDelay({ resolution: resolutionMs });

  constructor() {
    this.histogram.enable();
  }

  /**
   * Returns the delay quantiles. The histogram includes the sampling interval itself, so that is
   * subtracted.
   */
  read(): LoopDelay {
    const { histogram } = this;
    const ms = (nanoseconds: number): number => Math.max(0, nanoseconds / 1e6 - resolutionMs);
    return {
      p50Ms: ms(histogram.percentile(50)),
      p99Ms: ms(histogram.percentile(99)),
      p999Ms: ms(histogram.percentile(99.9)),
      maxMs: ms(histogram.max),
    };
  }

  reset(): void {
    this.histogram.reset();
  }

  close(): void {
    this.histogram.disable();
  }
}

const intervalMs = 10_000;
const intervalsPerMinute = 6;

/**
 * Reports the worst 10-second interval of the last minute. Reading does not reset it, so several
 * scrapers can share it.
 */
export class LoopDelayWindow {
  private readonly meter = new LoopDelayMeter();
  private readonly stopTimer: Cancel;
  /** The completed intervals of the last minute, oldest first. */
  private intervals: LoopDelay[] = [];

  constructor(clock: Pick<Clock, 'every'>) {
    this.stopTimer = clock.every(intervalMs, () => {
      this.intervals = [...this.intervals, this.meter.read()].slice(1 - intervalsPerMinute);
      this.meter.reset();
    });
  }

  read(): LoopDelay {
    const all = [...this.intervals, this.meter.read()];
    const worst = (of: (delay: LoopDelay) => number): number => Math.max(...all.map(of));
    return {
      p50Ms: worst(({ p50Ms }) => p50Ms),
      p99Ms: worst(({ p99Ms }) => p99Ms),
      p999Ms: worst(({ p999Ms }) => p999Ms),
      maxMs: worst(({ maxMs }) => maxMs),
    };
  }

  close(): void {
    this.stopTimer();
    this.meter.close();
  }
}
