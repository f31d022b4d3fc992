/**
 * Active expiry of hash fields. For each hash that the expiry sweep finds due, this submits a job that
 * expires its due fields and purges one batch of their records (see hash-value.ts). The job queues
 * behind the slot's other jobs, so it never conflicts with them.
 *
 * A hash stays due in the expiry index until its last expired field is purged. For example,
 * 500,000 expired fields take 1,000 jobs, between which clients use the hash.
 */
import { KiB } from '../../runtime/bytes.js';
import { KvError, messageOf } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import { Semaphore } from '../../runtime/semaphore.js';
import type { Slot } from '../../slots/slot.js';
import { DamageLog } from '../base/damage-log.js';
import type { CommitPosition, Job } from '../executor/job.js';
import { DamagedCollectionError } from '../values/damage.js';
import { expireDueFields, FieldsDueError, findHash } from '../values/field-expiry/expire-fields.js';
import type { KeyspaceEvent } from '../values/keyspace-events.js';
import { rewriteSparseCollections } from '../values/sparse-collections.js';

/** A sweep waits while the shard has this many of its jobs in flight. */
const jobsMax = 512;
/** A sweep starts at most this many jobs in one slot, and leaves the rest to the next sweep. */
const jobsPerSlotMax = 64;
/**
 * The jobs of a slot together purge at most this many fields, because a client's write may have to
 * wait for all of them.
 */
const purgedFieldsMax = 500;
/** The jobs of a slot together purge at most this many bytes. */
const purgedBytesMax = 512 * KiB;
/**
 * A read that finds due fields restarts as a write if the hash has at most this many fields. With a
 * larger hash, that write could block its slot for a long time.
 */
const smallHashFieldsMax = 1000;

export type SweepEventListener = (
  event: KeyspaceEvent,
  storedKey: Uint8Array,
  position: CommitPosition | undefined,
) => void;

export interface FieldSweepOptions {
  readonly clock: Clock;
  readonly log: Log;
  readonly submitJob: <T>(job: Job<T>) => Promise<T>;
  /** Receives the keyspace notifications of each job that has committed. */
  readonly onFieldEvent: SweepEventListener;
}

/** The progress of the jobs that one sweep has started in a slot. */
interface SlotJobs {
  started: number;
  finished: number;
  hasBacklog: boolean;
}

export class FieldSweep {
  private readonly options: FieldSweepOptions;
  private readonly onBacklog: () => void;
  private readonly damageLog: DamageLog;
  private readonly jobsBySlot = new Map<Slot, SlotJobs>();
  private readonly jobPermits = new Semaphore(jobsMax);
  /** The message of the last unexpected failure, kept to avoid logging it repeatedly. */
  private lastFailure = '';

  /** `onBacklog` is called when the jobs of a slot have ended, and the slot needs another sweep. */
  constructor(options: FieldSweepOptions, onBacklog: () => void) {
    this.options = options;
    this.onBacklog = onBacklog;
    this.damageLog = new DamageLog(options.log, options.clock);
  }

  isBusy(slot: Slot): boolean {
    return this.jobsBySlot.has(slot);
  }

  /**
   * Starts the job for a hash, after waiting until fewer than `jobsMax` jobs are in flight. Returns
   * false if the slot has now reached its own limit.
   */
  async start(slot: Slot, key: Uint8Array): Promise<boolean> {
    if (!this.jobPermits.tryAcquire()) await this.jobPermits.acquire();
    const jobs = this.jobsBySlot.get(slot) ?? { started: 0, finished: 0, hasBacklog: false };
    this.jobsBySlot.set(slot, jobs);
    jobs.started++;
    void this.runJob(slot, key, jobs);
    return jobs.started < jobsPerSlotMax;
  }

  /**
   * Runs a read on the leader. If it finds due fields in a large hash, a short job expires them, and the
   * read runs once more. Any other FieldsDueError reaches the caller, which restarts the read as a write.
   */
  retryAfterExpiry<T>(read: () => Promise<T>): Promise<T> {
    return read().catch(async (cause: unknown) => {
      if (!(cause instanceof FieldsDueError) || cause.fieldCount <= smallHashFieldsMax) throw cause;
      await this.options.submitJob(this.createJob(cause.storedKey)).catch((failure: unknown) => {
        this.logFailure(failure);
      });
      return read();
    });
  }

  private async runJob(slot: Slot, key: Uint8Array, jobs: SlotJobs): Promise<void> {
    try {
      const hasMoreToPurge = await this.options.submitJob(this.createJob(key, jobs));
      jobs.hasBacklog ||= hasMoreToPurge || jobs.started >= jobsPerSlotMax;
    } catch (cause) {
      this.logFailure(cause);
    }
    this.jobPermits.release();
    if (++jobs.finished < jobs.started) return;
    this.jobsBySlot.delete(slot);
    if (jobs.hasBacklog) this.onBacklog();
  }

  /**
   * Creates a job that expires a hash's due fields, and returns whether any are left to purge. If
   * the job is one of a sweep's `jobs`, it also purges its share of the slot's limits.
   */
  private createJob(key: Uint8Array, jobs?: SlotJobs): Job<boolean> {
    let events: KeyspaceEvent[] = [];
    return {
      keys: [key],
      execute: async (keyspace) => {
        events = [];
        keyspace.onEvent = (event) => events.push(event);
        await expireDueFields(keyspace, [key]);
        const hash = findHash(keyspace, key);
        if (jobs !== undefined) {
          const share = 1 / jobs.started;
          await hash?.purge({ fields: purgedFieldsMax * share, bytes: purgedBytesMax * share });
          await rewriteSparseCollections(keyspace);
        }
        return hash !== undefined && hash.expiredCount > 0;
      },
      onCommitted: (position) => {
        for (const event of events) this.options.onFieldEvent(event, key, position);
      },
    };
  }

  /**
   * Logs why a job has failed, except for the errors that are normal during a leader change or a
   * migration. The next sweep retries the job in any case.
   */
  private logFailure(cause: unknown): void {
    if (cause instanceof DamagedCollectionError) this.damageLog.add(cause);
    const error = messageOf(cause);
    if ((cause instanceof KvError && cause.code !== 'KV_TOO_LARGE') || error === this.lastFailure)
      return;
    this.lastFailure = error;
    this.options.log('warn', { error }, 'the expiry of hash fields has failed, and is retried');
  }
}
