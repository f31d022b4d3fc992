/**
 * Fetches the log time before a client's first write, whose deadline is expressed in that time. The
 * log time is the clock that a shard's leader stamps on Raft log entries. Concurrent writes share
 * one request.
 */
import { notAppliedError, type KvError } from '../runtime/errors.js';
import { unwatchAbort, watchAbort } from './abort-watch.js';
import { firstAttemptMs, isTransientError } from './attempts.js';
import type { Clock } from '../runtime/clock.js';
import { sleep } from '../runtime/waits.js';
import type { SessionTracker } from './session-tracker.js';
import type { SessionToken } from './session-token.js';
import { asKvError, cancelledError } from './unary-call.js';

export interface RequestContext {
  /** The deadline in milliseconds since 1970. */
  readonly deadline: number;
  readonly signal: AbortSignal | undefined;
  readonly token?: SessionToken | undefined;
}

/**
 * Reads a key at its shard's leader, and passes the log time in the reply to the session tracker.
 * Rejects with KvError.
 */
type FetchLogTime = (key: Uint8Array, deadline: number) => Promise<unknown>;

const retryDelayMs = 25;

interface FetchFailure {
  readonly key: Uint8Array;
  readonly error: KvError;
}

export class LogTimeFetcher {
  private readonly clock: Clock;
  private readonly sessions: SessionTracker;
  private readonly fetchLogTime: FetchLogTime;
  /** The key of each waiting write, indexed by that write's context. */
  private readonly keysOfWaitingWrites = new Map<RequestContext, Uint8Array>();
  private nextKeyIndex = 0;
  private pendingFetch: Promise<FetchFailure | undefined> | undefined;
  private lastError: KvError | undefined;

  constructor(clock: Clock, sessions: SessionTracker, fetchLogTime: FetchLogTime) {
    this.clock = clock;
    this.sessions = sessions;
    this.fetchLogTime = fetchLogTime;
  }

  /**
   * Resolves once the log time (the shard's clock) is known. A write needs that time to compute
   * `notAfterMs`, after which the write must not be applied.
   */
  async waitUntilKnown(key: Uint8Array, context: RequestContext): Promise<void> {
    this.keysOfWaitingWrites.set(context, key);
    try {
      while (!this.sessions.knowsLogTime) {
        if (this.clock.wallMs() >= context.deadline) throw this.lastError ?? logTimeDeadlineError();
        this.pendingFetch ??= this.fetchLogTimeOfNextShard(context.deadline);
        const failure = await this.raceDeadline(this.pendingFetch, context);
        if (failure !== undefined && isFatalFailure(failure, key)) throw failure.error;
      }
    } finally {
      this.keysOfWaitingWrites.delete(context);
    }
  }

  /**
   * Makes one attempt to fetch the log time. The waiting keys are tried in round-robin order, so a
   * shard without a leader delays only its own writes.
   */
  private async fetchLogTimeOfNextShard(deadline: number): Promise<FetchFailure | undefined> {
    const keys = [...this.keysOfWaitingWrites.values()];
    const key = keys[this.nextKeyIndex++ % keys.length] ?? new Uint8Array();
    try {
      await this.fetchLogTime(key, Math.min(deadline, this.clock.wallMs() + firstAttemptMs));
      return undefined;
    } catch (reason) {
      const error = asKvError(reason);
      this.lastError = error;
      // Pause after a failure, or a request that fails immediately would loop without letting any
      // timer run.
      await sleep(this.clock, retryDelayMs);
      return { key, error };
    } finally {
      this.pendingFetch = undefined;
    }
  }

  /** Waits for the promise, but rejects if the deadline passes or the signal is aborted first. */
  private raceDeadline<T>(promise: Promise<T>, { deadline, signal }: RequestContext): Promise<T> {
    return new Promise((resolve, reject) => {
      const end = (): void => {
        cancelTimer();
        unwatchAbort(signal, abort);
      };
      const abort = (): void => {
        end();
        reject(cancelledError('notApplied'));
      };
      const cancelTimer = this.clock.after(deadline - this.clock.wallMs(), () => {
        end();
        reject(this.lastError ?? logTimeDeadlineError());
      });
      watchAbort(signal, abort);
      void promise.then(resolve, reject).finally(end);
    });
  }
}

/**
 * Returns whether a failed fetch must fail the write of `ownKey`. An error caused by a key fails
 * only the write of that key.
 */
function isFatalFailure({ key, error }: FetchFailure, ownKey: Uint8Array): boolean {
  return ['KV_INVALID', 'KV_TOO_LARGE', 'KV_FORBIDDEN', 'KV_DAMAGED'].includes(error.code)
    ? key === ownKey
    : !isTransientError(error) || error.fields.tlsFailed === true;
}

function logTimeDeadlineError(): KvError {
  return notAppliedError('KV_DEADLINE', 'the deadline passed before a node reported its log time');
}
