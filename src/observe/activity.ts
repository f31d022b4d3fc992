/**
 * Records the rates and latencies that the dashboard charts. Unlike the Prometheus metrics, these
 * count every operation of a batch, and count a forwarded request only on the node where it entered
 * the cluster. The histograms of all nodes have the same buckets, so they can be added up.
 */
import type { Activity, StatsReply, StatsSample } from '../../proto/messages.js';
import type { Cancel, Clock } from '../runtime/clock.js';

export const sampleIntervalMs = 5000;
export const historyMs = 15 * 60_000;

/** The upper bounds of the buckets grow by a factor of √2, from 1/16 ms to 16 s. */
export const bucketBoundsMs: readonly number[] = Array.from(
  { length: 37 },
  (_, index) => 2 ** (index / 2) / 16,
);

/** Counts one kind of work since the last sample. */
export class ActivityCounter {
  private errors = 0;
  /** One count per bucket, plus a last one for latencies above the highest bound. */
  private readonly buckets = new Float64Array(bucketBoundsMs.length + 1);

  /** Records `count` operations that took `ms`, of which `errors` failed. */
  add(ms: number, count: number, errors: number): void {
    const index = Math.min(Math.ceil(2 * Math.log2(Math.max(1, 16 * ms))), bucketBoundsMs.length);
    this.buckets[index] = (this.buckets[index] ?? 0) + count;
    this.errors += errors;
  }

  /** Returns the counts without the empty buckets at the end, and starts again from zero. */
  take(): Activity {
    const length = this.buckets.findLastIndex((count) => count > 0) + 1;
    const activity = { errors: this.errors, buckets: [...this.buckets.subarray(0, length)] };
    this.errors = 0;
    this.buckets.fill(0);
    return activity;
  }
}

export type ActivityKind = 'grpc' | 'redis' | 'fsync';
export type ActivityCounters = Readonly<Record<ActivityKind, ActivityCounter>>;

/**
 * Keeps the samples of the last 15 minutes. Every node samples at the same multiples of 5 s on the
 * wall clock, so that the samples of different nodes cover the same intervals.
 */
export class ActivityHistory {
  private readonly counters: ActivityCounters;
  private readonly clock: Clock;
  private samples: readonly StatsSample[] = [];
  private cancel: Cancel | undefined;

  constructor(counters: ActivityCounters, clock: Clock) {
    this.counters = counters;
    this.clock = clock;
  }

  start(): void {
    // What happened during the start belongs to no interval.
    for (const counter of Object.values(this.counters)) counter.take();
    this.scheduleSample(Math.round(this.clock.wallMs() / sampleIntervalMs) * sampleIntervalMs);
  }

  close(): void {
    this.cancel?.();
  }

  /** Returns the samples that ended after `afterMs`. */
  read(afterMs = 0): StatsReply {
    const samples = this.samples.filter(({ endMs }) => endMs > afterMs);
    return { samples, bucketBoundsMs: [...bucketBoundsMs] };
  }

  private scheduleSample(previousEndMs: number): void {
    const { clock, counters } = this;
    const startedMs = clock.monotonicMs();
    this.cancel = clock.after(previousEndMs + sampleIntervalMs - clock.wallMs(), () => {
      const endMs = Math.round(clock.wallMs() / sampleIntervalMs) * sampleIntervalMs;
      const sample = {
        endMs,
        durationMs: Math.max(1, Math.round(clock.monotonicMs() - startedMs)),
        grpc: counters.grpc.take(),
        redis: counters.redis.take(),
        fsync: counters.fsync.take(),
      };
      // If the wall clock was set back, this also drops the samples that now lie in the future.
      const kept = this.samples.filter((old) => old.endMs > endMs - historyMs && old.endMs < endMs);
      this.samples = [...kept, sample];
      this.scheduleSample(endMs);
    });
  }
}

/** Estimates a percentile by linear interpolation within its bucket. Returns null without data. */
export function estimatePercentileMs(buckets: readonly number[], share: number): number | null {
  let rank = share * buckets.reduce((sum, count) => sum + count, 0);
  for (const [index, count] of buckets.entries()) {
    if (count > 0 && rank <= count) {
      const lower = bucketBoundsMs[index - 1] ?? 0;
      return lower + ((bucketBoundsMs[index] ?? lower) - lower) * (rank / count);
    }
    rank -= count;
  }
  return null;
}
