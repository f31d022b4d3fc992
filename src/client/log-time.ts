/**
 * Fetches the server's log time before a client's first write. Concurrent writes share one request.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../errors.js';
import { stopWatching, watchAbort } from './abort-watch.js';
import { attemptMsMax, isPassing } from './attempts.js';
import type { SessionBook } from './session-tracker.js';
import type { SessionToken } from './session-token.js';
import { asKvError, cancelledError } from './unary-call.js';

export interface CallBounds {
  /** The deadline in milliseconds since 1970. */
  readonly deadline: number;
  readonly signal: AbortSignal | undefined;
  readonly token?: SessionToken | undefined;
}

/**
 * Reads a key at its shard's leader, and passes the log time in the reply to the session tracker.
 * Rejects with KvError.
 */
type Ask = (key: Uint8Array, deadline: number) => Promise<unknown>;

const againMs = 25;

interface Failure {
  readonly key: Uint8Array;
  readonly error: KvError;
}

export class LogTime {
  private readonly book: SessionBook;
  private readonly ask: Ask;
  /** The key of each waiting write, indexed by that write's context. */
  private readonly keys = new Map<CallBounds, Uint8Array>();
  private turn = 0;
  private asking: Promise<Failure | undefined> | undefined;
  private lastError: KvError | undefined;

  constructor(book: SessionBook, ask: Ask) {
    this.book = book;
    this.ask = ask;
  }

  /**
   * Resolves once the log time is known. A write needs it to compute `notAfterMs`, the time after
   * which it must not be applied.
   */
  async known(key: Uint8Array, bounds: CallBounds): Promise<void> {
    this.keys.set(bounds, key);
    try {
      while (!this.book.knowsLogTime) {
        if (Date.now() >= bounds.deadline) throw this.lastError ?? lateError();
        this.asking ??= this.askNext(bounds.deadline);
        const failure = await this.within(this.asking, bounds);
        if (failure !== undefined && isFinal(failure, key)) throw failure.error;
      }
    } finally {
      this.keys.delete(bounds);
    }
  }

  /**
   * Makes one attempt to fetch the log time. The waiting keys are tried in round-robin order, so a
   * shard without a leader delays only its own writes.
   */
  private async askNext(deadline: number): Promise<Failure | undefined> {
    const keys = [...this.keys.values()];
    const key = keys[this.turn++ % keys.length] ?? new Uint8Array();
    try {
      await this.ask(key, Math.min(deadline, Date.now() + attemptMsMax));
      return undefined;
    } catch (reason) {
      const error = asKvError(reason);
      this.lastError = error;
      // Pause after a failure, or a request that fails immediately would loop without letting any
      // timer run.
      await sleep(againMs);
      return { key, error };
    } finally {
      this.asking = undefined;
    }
  }

  /** Waits for the promise, but rejects if the deadline passes or the signal is aborted first. */
  private within<T>(promise: Promise<T>, { deadline, signal }: CallBounds): Promise<T> {
    return new Promise((resolve, reject) => {
      const end = (): void => {
        clearTimeout(timer);
        stopWatching(signal, abort);
      };
      const abort = (): void => {
        end();
        reject(cancelledError('notApplied'));
      };
      const timer = setTimeout(() => {
        end();
        reject(this.lastError ?? lateError());
      }, deadline - Date.now());
      watchAbort(signal, abort);
      void promise.then(resolve, reject).finally(end);
    });
  }
}

/**
 * Returns whether a failed fetch must fail the write of `ownKey`. An error caused by a key fails
 * only the write of that key.
 */
function isFinal({ key, error }: Failure, own: Uint8Array): boolean {
  const ofKey = ['KV_INVALID', 'KV_TOO_LARGE', 'KV_FORBIDDEN'].includes(error.code);
  return ofKey ? key === own : !isPassing(error) || error.fields.tlsFailed === true;
}

function lateError(): KvError {
  return new KvError('the deadline passed before a node reported its log time', {
    code: 'KV_DEADLINE',
    outcome: 'notApplied',
  });
}
