/**
 * Executes benchmark operations and measures their latency. In a closed loop, each client starts
 * its next operation when the previous one finishes. In an open loop, operations are scheduled at a
 * fixed rate and latency counts from the scheduled time, which avoids coordinated omission.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { build, type Histogram } from 'hdr-histogram-js';
import { SessionToken, type OperationOptions } from '../../client/index.js';
import { KvError } from '../../runtime/errors.js';
import type { BenchOperation, OperationKind } from './workload.js';

/** The histogram's upper bound is one hour, which exceeds any realistic latency or backlog. */
const latencyUsMax = 3_600_000_000;

export interface DriverOptions {
  /** The maximum number of concurrent operations. */
  readonly clients: number;
  /** The maximum number of operations to start, or Infinity. */
  readonly operations: number;
  /** No operation starts after this many seconds. Infinity disables the limit. */
  readonly seconds: number;
  /** The number of operations scheduled per second in an open loop, or 0 for a closed loop. */
  readonly ratePerSecond: number;
  /** If true, each client uses its own session token. */
  readonly sessions: boolean;
  /** When this signal aborts, no new operation starts, and those in flight are awaited. */
  readonly stop: AbortSignal;
}

/**
 * Statistics for one kind of operation. Latencies are in microseconds and cover successful
 * operations only.
 */
export class OperationStats {
  readonly latencyUs: Histogram = newHistogram();
  errors = 0;
  /** The number of operations that did not find their record. */
  missing = 0;
}

export interface FailureCount {
  count: number;
  /** The message of the first failure with this error code. */
  readonly message: string;
}

export interface DriverStats {
  /** The statistics for each kind of operation. */
  readonly kinds: ReadonlyMap<OperationKind, OperationStats>;
  /** The failures, grouped by error code. */
  readonly failures: ReadonlyMap<string, FailureCount>;
  /**
   * In an open loop, the delay between each operation's scheduled time and its start, in
   * microseconds.
   */
  readonly lateUs: Histogram;
  /**
   * In an open loop, the number of operations that were due but had not started when the phase
   * ended.
   */
  readonly notStarted: number;
  /** The duration of the phase. */
  readonly seconds: number;
  readonly interrupted: boolean;
}

function newHistogram(): Histogram {
  return build({
    lowestDiscernibleValue: 1,
    highestTrackableValue: latencyUsMax,
    numberOfSignificantValueDigits: 3,
  });
}

export class LoadDriver {
  /** The statistics for each kind of operation. */
  readonly kinds = new Map<OperationKind, OperationStats>();
  readonly failures = new Map<string, FailureCount>();
  /** The delays between the scheduled and actual starts of operations, in microseconds. */
  readonly lateUs = newHistogram();
  /** The number of finished operations, including failed ones. */
  finishedCount = 0;
  private readonly nextOperation: () => BenchOperation;
  private readonly options: DriverOptions;
  private startedMs = 0;
  private scheduledCount = 0;
  private startedCount = 0;

  constructor(next: () => BenchOperation, options: DriverOptions) {
    this.nextOperation = next;
    this.options = options;
  }

  /**
   * Runs all clients to completion. A KvError is counted as a failed operation; any other error
   * rejects.
   */
  async run(): Promise<DriverStats> {
    const { clients, operations, sessions, stop } = this.options;
    this.startedMs = performance.now();
    await Promise.all(
      Array.from({ length: Math.min(clients, operations) }, () =>
        this.runClient(sessions ? { token: new SessionToken() } : {}),
      ),
    );
    const { kinds, failures, lateUs } = this;
    const endedMs = performance.now();
    return {
      kinds,
      failures,
      lateUs,
      notStarted: this.countNotStarted(endedMs),
      seconds: (endedMs - this.startedMs) / 1000,
      interrupted: stop.aborted,
    };
  }

  private get endMs(): number {
    return this.startedMs + this.options.seconds * 1000;
  }

  /** Runs the loop of one client until no more operations may start. */
  private async runClient(session: OperationOptions): Promise<void> {
    for (;;) {
      const dueMs = this.scheduleNext();
      if (dueMs === undefined || !(await this.waitUntilDue(dueMs))) return;
      await this.executeOperation(dueMs, session);
    }
  }

  /**
   * Claims the next operation and returns its scheduled time, or undefined if the phase is over.
   */
  private scheduleNext(): number | undefined {
    const { operations, ratePerSecond, stop } = this.options;
    const nowMs = performance.now();
    if (stop.aborted || nowMs >= this.endMs || this.scheduledCount >= operations) return undefined;
    const dueMs =
      ratePerSecond === 0 ? nowMs : this.startedMs + (this.scheduledCount * 1000) / ratePerSecond;
    if (dueMs >= this.endMs) return undefined;
    this.scheduledCount += 1;
    return dueMs;
  }

  private async waitUntilDue(dueMs: number): Promise<boolean> {
    const { stop } = this.options;
    try {
      for (let ms = dueMs - performance.now(); ms > 0; ms = dueMs - performance.now())
        await sleep(Math.ceil(ms), undefined, { signal: stop });
    } catch (error) {
      if (!stop.aborted) throw error;
      return false;
    }
    return true;
  }

  private async executeOperation(dueMs: number, session: OperationOptions): Promise<void> {
    const { kind, run } = this.nextOperation();
    const stats = this.getStats(kind);
    this.startedCount += 1;
    if (this.options.ratePerSecond > 0) recordLatency(this.lateUs, dueMs);
    try {
      if (!(await run(session))) stats.missing += 1;
      recordLatency(stats.latencyUs, dueMs);
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      stats.errors += 1;
      const seen = this.failures.get(error.code);
      if (seen === undefined) this.failures.set(error.code, { count: 1, message: error.message });
      else seen.count += 1;
    }
    this.finishedCount += 1;
  }

  private getStats(kind: OperationKind): OperationStats {
    const known = this.kinds.get(kind) ?? new OperationStats();
    this.kinds.set(kind, known);
    return known;
  }

  private countNotStarted(nowMs: number): number {
    const { operations, ratePerSecond, seconds, stop } = this.options;
    if (ratePerSecond === 0 || stop.aborted) return 0;
    // Subtracting the start from `endMs` instead could round down, and lose the last operation.
    const ms = Math.min(nowMs - this.startedMs, seconds * 1000);
    return Math.max(
      0,
      Math.min(operations, Math.floor((ms * ratePerSecond) / 1000)) - this.startedCount,
    );
  }
}

function recordLatency(histogram: Histogram, sinceMs: number): void {
  const us = Math.round((performance.now() - sinceMs) * 1000);
  histogram.recordValue(Math.min(latencyUsMax, Math.max(1, us)));
}
