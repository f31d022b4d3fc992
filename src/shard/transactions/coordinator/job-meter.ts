/**
 * Watches the jobs of a light round while they execute, and interrupts the round for one that turns
 * out to be large or slow. That job restarts in the heavy lane, and the others go on without it.
 */
import { MiB } from '../../../runtime/bytes.js';
import type { Clock } from '../../../runtime/clock.js';
import { RoundInterrupted, type RoundJob } from '../job.js';
import type { RoundLimits } from '../round-limits.js';
import type { RoundCalls } from './round-calls.js';

/**
 * A timer samples the running job at this interval. Sampling leaves out its waits for other shards
 * and any stall of the process, so that load alone makes no job heavy.
 */
const sampleIntervalMs = 25;
/** A job counts as slow once the sampling timer has found it running this many times. */
const samplesMax = 4;
const readBytesMax = 8 * MiB;

export class JobMeter {
  /** Resolves when the execution has ended, which may be long after its round. */
  whenSettled: Promise<unknown> = Promise.resolve();
  private readonly clock: Clock;
  private readonly calls: RoundCalls;
  private readonly limits: RoundLimits;
  private current: { job: RoundJob; samples: number; records: number; bytes: number } | undefined;

  constructor(clock: Clock, calls: RoundCalls, limits: RoundLimits) {
    this.clock = clock;
    this.calls = calls;
    this.limits = limits;
  }

  /** Settles like `execution`, or rejects without waiting for it once a job is slow. */
  watch<T>(execution: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const stop = this.clock.every(sampleIntervalMs, () => {
        const { current, calls } = this;
        if (current === undefined || calls.isWaiting || ++current.samples < samplesMax) return;
        stop();
        calls.interrupt({ kind: 'heavy', job: current.job });
        reject(new RoundInterrupted('a job is slow'));
      });
      this.whenSettled = execution.then(resolve, reject).finally(stop);
    });
  }

  /** The job whose execution the round has stopped waiting for, if there is one. */
  get slowJob(): RoundJob | undefined {
    return this.current?.samples === samplesMax ? this.current.job : undefined;
  }

  beginJob(job: RoundJob): void {
    this.current = { job, samples: 0, records: 0, bytes: 0 };
  }

  /** Throws `RoundInterrupted` if a job needs too many keys. */
  checkKeys(count: number, job = this.current?.job): void {
    if (job !== undefined && count > this.limits.lightKeysMax)
      this.calls.fail({ kind: 'heavy', job });
  }

  /** Throws `RoundInterrupted` once the running job has read too much of its collections. */
  countReads(records: number, bytes: number): void {
    const { current } = this;
    if (current === undefined) return;
    current.records += records;
    current.bytes += bytes;
    // A change of an element usually reads both its record and its index entry.
    if (current.records > 2 * this.limits.entryRecordsMax || current.bytes > readBytesMax)
      this.calls.fail({ kind: 'heavy', job: current.job });
  }
}
