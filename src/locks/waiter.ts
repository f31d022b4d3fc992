/** Lets a call of Lock, TryLock or GetLeader sleep until its queue changes, like a condition variable. */
import { callEndedError, notAppliedError, type KvError } from '../runtime/errors.js';
import type { Clock } from '../runtime/clock.js';
import { withTimeout } from '../runtime/waits.js';
import type { Call } from '../shard/base/call.js';
import { findGiveUpMs } from '../wire/give-up-time.js';

export class Waiter {
  /** Resolves with the error that `fail` was given. */
  readonly failure: Promise<KvError>;
  private readonly clock: Clock;
  private readonly checkAccess: () => void;
  /**
   * The node ends a wait shortly before the call's deadline. Otherwise the client would reset the stream,
   * and a connection with many waiters would exceed its limit of resets.
   */
  private readonly giveUpMs: number;
  private error: KvError | undefined;
  private wasWoken = false;
  private endSleep: (() => void) | undefined;
  private reportFailure: ((error: KvError) => void) | undefined;

  /** `checkAccess` must throw KvError if the caller has lost its permissions. */
  constructor(call: Call, clock: Clock, checkAccess: () => void) {
    this.clock = clock;
    this.checkAccess = checkAccess;
    this.giveUpMs = findGiveUpMs(clock.monotonicMs(), call.deadlineMs);
    this.failure = new Promise((resolve) => (this.reportFailure = resolve));
    call.onEnded(() => this.fail(endedError));
  }

  /** Ends the current sleep, or else prevents the next one, so that no change is missed. */
  wake(): void {
    this.wasWoken = true;
    this.endSleep?.();
  }

  /** Ends the call with an error. Its ticket stays in the queue, where a retry finds it. */
  fail(error: KvError): void {
    this.error ??= error;
    this.reportFailure?.(error);
    this.wake();
  }

  /** Sleeps until `wake`, or until the monotonic time `untilMs`. Rejects with KvError if the call must end. */
  async sleep(untilMs = Infinity): Promise<void> {
    const { clock, giveUpMs } = this;
    if (!this.wasWoken) {
      const nowMs = clock.monotonicMs();
      if (nowMs >= giveUpMs) throw waitTimeoutError;
      const delayMs = Math.max(1, Math.ceil(Math.min(untilMs, giveUpMs) - nowMs));
      const woken = new Promise<void>((resolve) => (this.endSleep = resolve));
      await withTimeout(clock, delayMs, woken, () => undefined);
    }
    this.wasWoken = false;
    if (this.error !== undefined) throw this.error;
    this.checkAccess();
  }
}

const endedError = callEndedError();

const waitTimeoutError = notAppliedError(
  'KV_DEADLINE',
  'the wait for the lock has reached the deadline of the call: repeat the request to keep waiting',
);
