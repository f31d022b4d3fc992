/**
 * Wait queues for blocking commands.
 *
 * Invariant: the jobs blocked on a key are served in FIFO order. For example, if clients A and then
 * B block in BLPOP on one list, the next pushed element goes to A.
 */
import { toMapKey } from '../../runtime/bytes.js';
import { notAppliedError, type KvError } from '../../runtime/errors.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { TransientMap } from '../../runtime/transient-map.js';
import { findGiveUpMs } from '../../wire/give-up-time.js';
import { listWrittenKeys } from '../apply/transactions/part.js';
import type { RoundEvent } from '../apply/transactions/stored-rounds.js';
import { getValueType, type CollectionType, type Value } from '../values/value.js';

export type ReadinessCheck = (key: Uint8Array, value: Value | undefined) => Promise<boolean>;

/** Describes the keys and the timeout of a blocking command. */
export interface BlockingOptions<T> {
  /** The job wakes when one of these keys holds a value of type `type`. */
  readonly keys: readonly Uint8Array[];
  readonly type: CollectionType;
  /** If set, decides instead of `type` whether the new value of a key, or its removal, wakes the job. */
  readonly isReady?: ReadinessCheck | undefined;
  readonly timeoutMs: number;
  /** Returns how much of the timeout has passed, including any time before the job arrived here. */
  readonly measureElapsedMs?: (() => number) | undefined;
  /**
   * How long the client had already waited before this attempt. It determines the job's place in
   * the queue.
   */
  readonly waitedMs: number;
  /** Aborted when the client stops waiting. The job must not consume a value after that. */
  readonly signal?: AbortSignal | undefined;
  /** Returns true if `result` means that no value was available, so that the job must block. */
  isEmpty(result: T): boolean;
}

interface BlockableJob {
  readonly keys: readonly Uint8Array[];
  readonly blocking?: BlockingOptions<unknown> | undefined;
  readonly startedAtMs: number;
  readonly call: { readonly deadlineMs?: number };
  readonly resolve: (result: unknown) => void;
  readonly reject: (error: Error) => void;
}

interface BlockedEntry {
  /** The result that the job returns on timeout. */
  readonly result: unknown;
  /** Cancels the timeout. Undefined until `startTimeouts` has started it. */
  readonly cancel: Cancel | undefined;
}

export class BlockedJobs<J extends BlockableJob> {
  private readonly clock: Clock;
  private readonly jobsByKey = new TransientMap<string, J[]>();
  private readonly entries = new TransientMap<J, BlockedEntry>();

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /**
   * Blocks a job, with `result` as its result on timeout. The job cannot time out before
   * `startTimeouts`.
   */
  add(job: J, result: unknown): void {
    this.entries.set(job, { result, cancel: undefined });
    for (const name of new Set(job.blocking?.keys.map(toMapKey))) {
      const jobs = this.jobsByKey.get(name) ?? [];
      const index = jobs.findLastIndex(
        (other) => getBlockedSinceMs(other) <= getBlockedSinceMs(job),
      );
      this.jobsByKey.set(name, jobs.toSpliced(index + 1, 0, job));
    }
  }

  /** Starts the timeouts of those `jobs` that are still blocked. */
  startTimeouts(jobs: Iterable<J>): void {
    for (const job of jobs) {
      const entry = this.entries.get(job);
      if (entry === undefined) continue;
      const end = (): void => {
        this.delete(job);
        job.resolve(entry.result);
      };
      // The wait ends before the request's deadline, which retries may have brought close. The
      // client's node then resends the command.
      const giveUpMs = findGiveUpMs(job.startedAtMs, job.call.deadlineMs);
      const nowMs = this.clock.monotonicMs();
      const elapsedMs = job.blocking?.measureElapsedMs?.() ?? nowMs - job.startedAtMs;
      const remainingMs = Math.min((job.blocking?.timeoutMs ?? 0) - elapsedMs, giveUpMs - nowMs);
      const signal = job.blocking?.signal;
      if (remainingMs <= 0 || signal?.aborted === true) {
        end();
        continue;
      }
      const stopTimer = this.clock.after(remainingMs, end);
      signal?.addEventListener('abort', end);
      const cancel = (): void => {
        stopTimer();
        signal?.removeEventListener('abort', end);
      };
      this.entries.set(job, { ...entry, cancel });
    }
  }

  /** Removes a job and returns its timeout result, or undefined if the job was not blocked. */
  unblock(job: J): Pick<BlockedEntry, 'result'> | undefined {
    const entry = this.entries.get(job);
    this.delete(job);
    return entry;
  }

  /** Removes a job, and returns whether it was blocked. */
  delete(job: J): boolean {
    this.entries.get(job)?.cancel?.();
    if (!this.entries.delete(job)) return false;
    for (const name of new Set(job.blocking?.keys.map(toMapKey))) {
      const remaining = (this.jobsByKey.get(name) ?? []).filter((other) => other !== job);
      if (remaining.length > 0) this.jobsByKey.set(name, remaining);
      else this.jobsByKey.delete(name);
    }
    return true;
  }

  /** Returns whether a job should run now that one of its keys has `value`. */
  async shouldWake(job: J, key: Uint8Array, value: Value | undefined): Promise<boolean> {
    const { type, isReady } = job.blocking ?? {};
    // If the check fails, the job runs into the same error and reports it.
    return isReady
      ? await isReady(key, value).catch(() => true)
      : value !== undefined && getValueType(value) === type;
  }

  has(job: J): boolean {
    return this.entries.has(job);
  }

  /** Lists the jobs blocked on a key, in FIFO order. */
  listBlockedOn(key: Uint8Array): readonly J[] {
    return this.jobsByKey.size === 0 ? [] : (this.jobsByKey.get(toMapKey(key)) ?? []);
  }

  /** Returns the keys that a round has just changed, and on which jobs are blocked. */
  findAwaitedKeys(event: RoundEvent): readonly Uint8Array[] {
    if (this.jobsByKey.size === 0) return [];
    const isFinished = event.kind === 'finished' && event.decision === 'committed';
    const applied = event.kind === 'committed' ? event.commit : isFinished && event.prepared;
    const parts = event.kind === 'advanced' ? event.parts : applied && applied.parts;
    const keys = parts ? listWrittenKeys(parts) : [];
    return keys.filter((key) => this.listBlockedOn(key).length > 0);
  }

  /**
   * Finds the jobs that a change to `keys` may wake, either directly or through the writes of other
   * woken jobs.
   */
  findWakeable(keys: readonly Uint8Array[]): readonly J[] {
    const found = new Set<J>();
    if (this.jobsByKey.size === 0) return [];
    // Breadth-first search: the loop also visits the keys that it adds, and each key only once.
    const reached = new Map(keys.map((key) => [toMapKey(key), key]));
    for (const key of reached.values())
      for (const job of this.listBlockedOn(key)) {
        if (found.has(job)) continue;
        found.add(job);
        for (const each of job.keys)
          if (!reached.has(toMapKey(each))) reached.set(toMapKey(each), each);
      }
    return [...found];
  }

  /**
   * Lets the jobs that wait for these streams time out now. SET, gRPC writes, expiry and flushes
   * delete a stream without running a job, so its readers find out when their node resends them.
   */
  expireStreamWaits(keys: readonly Uint8Array[] | 'any'): void {
    const jobs =
      keys === 'any' ? [...this.entries.keys()] : keys.flatMap((key) => this.listBlockedOn(key));
    for (const job of jobs) {
      const entry = this.entries.get(job);
      if (job.blocking?.type !== 'stream' || entry?.cancel === undefined) continue;
      this.delete(job);
      job.resolve(entry.result);
    }
  }

  /** Rejects and removes every blocked job for which `findError` returns an error. */
  rejectWhere(findError: (job: J) => Error | undefined): void {
    for (const job of Array.from(this.entries.keys())) {
      const error = findError(job);
      if (error === undefined) continue;
      this.delete(job);
      job.reject(error);
    }
  }
}

/** Builds the error for a job whose client stopped waiting before the job ran. */
export function waitCancelledError(): KvError {
  return notAppliedError('KV_CANCELLED', 'the client has stopped waiting');
}

export function getBlockedSinceMs({ startedAtMs, blocking }: BlockableJob): number {
  return startedAtMs - (blocking?.waitedMs ?? 0);
}
