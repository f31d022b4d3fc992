/** Work that waits until a key has a value, for example BLPOP. Who came first is served first. */
import { KvError } from '../../errors.js';
import type { Cancel, Clock } from '../../observe/clock.js';
import { nameOf } from '../values/packed.js';
import type { CollectionType } from '../values/value.js';

/** What work waits for, and how long. */
export interface Patience<T> {
  /** One of these gets a value of this type. */
  readonly keys: readonly Uint8Array[];
  readonly type: CollectionType;
  readonly ms: number;
  /** How long the client has waited before. */
  readonly waitedMs: number;
  /** Aborted when the client stops waiting: from then on the work takes no value (rule D66). */
  readonly signal?: AbortSignal | undefined;
  /** Tells that there was no value. */
  isEmpty(result: T): boolean;
}

interface Waiting {
  readonly keys: readonly Uint8Array[];
  readonly patience?: Patience<unknown> | undefined;
  readonly beganMs: number;
  readonly resolve: (result: unknown) => void;
  readonly reject: (error: Error) => void;
}

interface Entry {
  /** For the job when its time is over. */
  readonly result: unknown;
  /** Undefined: its time does not end yet. */
  readonly cancel: Cancel | undefined;
}

export class WaitingJobs<J extends Waiting> {
  private readonly clock: Clock;
  private readonly byKey = new Map<string, J[]>();
  private readonly entries = new Map<J, Entry>();

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Its time does not end before `start`. `result`: what the job gets then. */
  add(job: J, result: unknown): void {
    this.entries.set(job, { result, cancel: undefined });
    for (const name of new Set(job.patience?.keys.map(nameOf))) {
      const jobs = this.byKey.get(name) ?? [];
      const place = jobs.findLastIndex((other) => sinceMs(other) <= sinceMs(job));
      this.byKey.set(name, jobs.toSpliced(place + 1, 0, job));
    }
  }

  /** From now on the time of these may end, if they still wait. */
  start(jobs: Iterable<J>): void {
    for (const job of jobs) {
      const entry = this.entries.get(job);
      if (entry === undefined) continue;
      const end = (): void => {
        this.delete(job);
        job.resolve(entry.result);
      };
      const leftMs = job.beganMs + (job.patience?.ms ?? 0) - this.clock.monotonicMs();
      const signal = job.patience?.signal;
      if (leftMs <= 0 || signal?.aborted === true) {
        end();
        continue;
      }
      const stopTimer = this.clock.after(leftMs, end);
      signal?.addEventListener('abort', end);
      const cancel = (): void => {
        stopTimer();
        signal?.removeEventListener('abort', end);
      };
      this.entries.set(job, { ...entry, cancel });
    }
  }

  /** Returns what it would have got at the end of its time; undefined: it was not waiting. */
  take(job: J): Pick<Entry, 'result'> | undefined {
    const entry = this.entries.get(job);
    this.delete(job);
    return entry;
  }

  /** Returns whether it was waiting. */
  delete(job: J): boolean {
    this.entries.get(job)?.cancel?.();
    if (!this.entries.delete(job)) return false;
    for (const name of new Set(job.patience?.keys.map(nameOf))) {
      const left = (this.byKey.get(name) ?? []).filter((other) => other !== job);
      if (left.length > 0) this.byKey.set(name, left);
      else this.byKey.delete(name);
    }
    return true;
  }

  /** Those that wait for a key, in their order. */
  on(key: Uint8Array): readonly J[] {
    return this.byKey.size === 0 ? [] : (this.byKey.get(nameOf(key)) ?? []);
  }

  /** Those that may go on when these keys change, or when the first of them have changed others. */
  behind(keys: readonly Uint8Array[]): readonly J[] {
    const found = new Set<J>();
    if (this.byKey.size === 0) return [];
    // Many wait for one key: each name is looked at once, also those that come in this loop.
    const reached = new Map(keys.map((key) => [nameOf(key), key]));
    for (const key of reached.values())
      for (const job of this.on(key)) {
        if (found.has(job)) continue;
        found.add(job);
        for (const each of job.keys)
          if (!reached.has(nameOf(each))) reached.set(nameOf(each), each);
      }
    return [...found];
  }

  /** Ends those for which there is an error. */
  letGo(errorOf: (job: J) => Error | undefined): void {
    for (const job of [...this.entries.keys()]) {
      const error = errorOf(job);
      if (error === undefined) continue;
      this.delete(job);
      job.reject(error);
    }
  }
}

/** The error of work whose client stopped waiting before the work ran. */
export function waitEnded(): KvError {
  return new KvError('the client has stopped waiting', {
    code: 'KV_CANCELLED',
    outcome: 'notApplied',
  });
}

function sinceMs({ beganMs, patience }: Waiting): number {
  return beganMs - (patience?.waitedMs ?? 0);
}
