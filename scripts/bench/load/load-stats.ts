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

/** A load whose clients stay connected between its runs. */
export interface ConnectedLoad {
  /** Runs the load for about the given time, and rejects if a reply is wrong. */
  run(seconds: number): Promise<LoadStats>;
  /** Returns the CPU time so far, if it is not that of the store's processes. */
  readonly readCpuSeconds?: () => number;
  close?(): void | Promise<void>;
}

/** Collects the latencies of a load, which starts when the recorder is created. */
export class LoadRecorder {
  private readonly startMs = performance.now();
  private readonly latenciesMs: number[] = [];
  private failures = 0;

  /** Repeats each operation in a loop of its own, at least once and for the given time. */
  static async repeat(
    operations: readonly (() => Promise<unknown>)[],
    seconds: number,
  ): Promise<LoadStats> {
    const recorder = new LoadRecorder();
    const runLoop = async (operation: () => Promise<unknown>): Promise<void> => {
      do {
        const sentMs = performance.now();
        await operation();
        recorder.recordSuccess(sentMs);
      } while (performance.now() < recorder.startMs + seconds * 1000);
    };
    await Promise.all(operations.map(runLoop));
    return recorder.summarize();
  }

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
