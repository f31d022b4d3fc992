/**
 * A manual clock that skips the short pauses of a client, such as the delay before a retry. Time
 * passes in no other way unless the test advances it, so a busy machine cannot cause a timeout.
 */
import { setImmediate as nextTick, setTimeout as sleep } from 'node:timers/promises';
import type { Cancel } from '../../../src/runtime/clock.js';
import { ManualClock } from '../../support/manual-clock.js';

/** A timer of up to this length counts as a pause. Timeouts in tests must be longer. */
const pauseMsMax = 100;
const stepMs = 25;
const stepsMax = 4000;

/**
 * Lets the fake nodes answer what is in flight, so that the rest of a deadline is not skipped like a
 * pause. They run in this process, so an answer takes a few ticks however slow the machine is.
 */
async function waitForReplies(): Promise<void> {
  for (let tick = 0; tick < 30; tick++) await nextTick();
  // A test that polls with a timer gets its turn as well.
  await sleep(1);
}

export class ClientClock extends ManualClock {
  override after(delayMs: number, fire: () => void): Cancel {
    const cancel = super.after(delayMs, fire);
    if (delayMs > pauseMsMax) return cancel;
    const dueMs = this.monotonicMs() + delayMs;
    let isCancelled = false;
    void waitForReplies().then(() => {
      if (!isCancelled) this.jump(Math.max(0, Math.ceil(dueMs - this.monotonicMs())));
    });
    return () => {
      isCancelled = true;
      cancel();
    };
  }

  /** Advances time in small steps, with I/O between them, until the condition holds. */
  async advanceUntil(what: string, condition: () => boolean): Promise<void> {
    for (let step = 0; !condition(); step++) {
      if (step === stepsMax) throw new Error(`advanced ${stepsMax * stepMs} ms for: ${what}`);
      this.jump(stepMs);
      await this.settle();
    }
  }

  /** Works like `advanceUntil` until the promise has settled, and returns the promise's result. */
  async advanceDuring<T>(promise: Promise<T>): Promise<T> {
    let hasSettled = false;
    void Promise.allSettled([promise]).then(() => (hasSettled = true));
    await this.advanceUntil('the promise to settle', () => hasSettled);
    return promise;
  }
}
