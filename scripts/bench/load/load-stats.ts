/** The result of one run of any load generator. */
export interface LoadStats {
  /** Number of operations that succeeded. */
  readonly operations: number;
  /** Number of operations that the store answered with an error. */
  readonly failures: number;
  readonly seconds: number;
  /** Median request latency in microseconds, or NaN if the generator does not measure it. */
  readonly p50Us: number;
  readonly p99Us: number;
  /** The latency of the slowest request, if the generator measures it. */
  readonly maxUs?: number;
}

/** Collects the latencies of a load, which starts when the recorder is created. */
export class LoadRecorder {
  private readonly startMs = performance.now();
  private readonly latenciesMs: number[] = [];
  private failures = 0;

  recordSuccess(sentMs: number): void {
    this.latenciesMs.push(performance.now() - sentMs);
  }

  recordFailure(): void {
    this.failures++;
  }

  summarize(): LoadStats {
    const seconds = (performance.now() - this.startMs) / 1000;
    const sorted = Float64Array.from(this.latenciesMs).sort();
    const percentileUs = (share: number): number =>
      (sorted[Math.floor(share * sorted.length)] ?? NaN) * 1000;
    return {
      operations: sorted.length,
      failures: this.failures,
      seconds,
      p50Us: percentileUs(0.5),
      p99Us: percentileUs(0.99),
      maxUs: (sorted.at(-1) ?? NaN) * 1000,
    };
  }
}
