/** Work that waits until a key has a value, for example BLPOP. Who came first is served first. */
import { KvError } from '../../errors.js';
import type { Cancel, Clock } from '../../observe/clock.js';
import { toMapKey } from '../values/packed.js';
import type { CollectionType } from '../values/value.js';

/** What work waits for, and how long. */
export interface BlockingOptions<T> {
  /** One of these gets a value of this type. */
  readonly keys: readonly Uint8Array[];
  readonly type: CollectionType;
  readonly timeoutMs: number;
  /** How long the client has waited before. */
  readonly waitedMs: number;
  /** Aborted when the client stops waiting: from then on the work takes no value (rule D66). */
  readonly signal?: AbortSignal | undefined;
  /** Tells that there was no value. */
  isEmpty(result: T): boolean;
}

interface BlockableJob {
  readonly keys: readonly Uint8Array[];
  readonly blocking?: BlockingOptions<unknown> | undefined;
  readonly startedAtMs: number;
  readonly resolve: (result: unknown) => void;
  readonly reject: (error: Error) => void;
}

interface BlockedEntry {
  /** For the job when its time is over. */
  readonly result: unknown;
  /** Undefined: its time does not end yet. */
  readonly cancel: Cancel | undefined;
}

export class BlockedJobs<J extends BlockableJob> {
  private readonly clock: Clock;
  private readonly byKey = new Map<string, J[]>();
  private readonly entries = new Map<J, BlockedEntry>();

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Its time does not end before `start`. `result`: what the job gets then. */
  add(job: J, result: unknown): void {
    this.entries.set(job, { result, cancel: undefined });
    for (const name of new Set(job.blocking?.keys.map(toMapKey))) {
      const jobs = this.byKey.get(name) ?? [];
      const index = jobs.findLastIndex(
        (other) => getBlockedSinceMs(other) <= getBlockedSinceMs(job),
      );
      this.byKey.set(name, jobs.toSpliced(index + 1, 0, job));
    }
  }

  /** From now on the time of these may end, if they still wait. */
  startTimeouts(jobs: Iterable<J>): void {
    for (const job of jobs) {
      const entry = this.entries.get(job);
      if (entry === undefined) continue;
      const end = (): void => {
        this.delete(job);
        job.resolve(entry.result);
      };
      const remainingMs =
        job.startedAtMs + (job.blocking?.timeoutMs ?? 0) - this.clock.monotonicMs();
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

  /** Returns what it would have got at the end of its time; undefined: it was not waiting. */
  unblock(job: J): Pick<BlockedEntry, 'result'> | undefined {
    const entry = this.entries.get(job);
    this.delete(job);
    return entry;
  }

  /** Returns whether it was waiting. */
  delete(job: J): boolean {
    this.entries.get(job)?.cancel?.();
    if (!this.entries.delete(job)) return false;
    for (const name of new Set(job.blocking?.keys.map(toMapKey))) {
      const remaining = (this.byKey.get(name) ?? []).filter((other) => other !== job);
      if (remaining.length > 0) this.byKey.set(name, remaining);
      else this.byKey.delete(name);
    }
    return true;
  }

  /** Those that wait for a key, in their order. */
  listBlockedOn(key: Uint8Array): readonly J[] {
    return this.byKey.size === 0 ? [] : (this.byKey.get(toMapKey(key)) ?? []);
  }

  /** Those that may go on when these keys change, or when the first of them have changed others. */
  findWakeable(keys: readonly Uint8Array[]): readonly J[] {
    const found = new Set<J>();
    if (this.byKey.size === 0) return [];
    // Many wait for one key: each name is looked at once, also those that come in this loop.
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

  /** Ends those for which there is an error. */
  rejectWhere(findError: (job: J) => Error | undefined): void {
    for (const job of Array.from(this.entries.keys())) {
      const error = findError(job);
      if (error === undefined) continue;
      this.delete(job);
      job.reject(error);
    }
  }
}

/** The error of work whose client stopped waiting before the work ran. */
export function waitCancelledError(): KvError {
  return new KvError('the client has stopped waiting', {
    code: 'KV_CANCELLED',
    outcome: 'notApplied',
  });
}

function getBlockedSinceMs({ startedAtMs, blocking }: BlockableJob): number {
  return startedAtMs - (blocking?.waitedMs ?? 0);
}
