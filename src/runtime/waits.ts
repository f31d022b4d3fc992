/** Promises for the timers of a `Clock`. The simulator and the manual clock can drive all of them. */
import type { Clock } from './clock.js';

/** Resolves after `ms`, or as soon as the signal is aborted. */
export function sleep(
  clock: Pick<Clock, 'after'>,
  ms: number,
  signal?: AbortSignal,
): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted === true) return resolve();
    const wake = (): void => {
      cancelTimer();
      signal?.removeEventListener('abort', wake);
      resolve();
    };
    const cancelTimer = clock.after(ms, signal === undefined ? resolve : wake);
    signal?.addEventListener('abort', wake);
  });
}

/** Yields to the event loop, like `setImmediate`. */
export function nextTick(clock: Pick<Clock, 'atEndOfTick'>): Promise<void> {
  return new Promise((resolve) => clock.atEndOfTick(resolve));
}

/**
 * Settles like `work`, or after `ms` with what `onTimeout` returns or throws. A timeout does not stop
 * the work, and its late result is ignored. Each call holds memory until `work` settles, so do not poll with it.
 */
export function withTimeout<T, U>(
  clock: Pick<Clock, 'after'>,
  ms: number,
  work: Promise<T>,
  onTimeout: () => U | Promise<U>,
): Promise<T | U> {
  return new Promise((resolve, reject) => {
    const cancelTimer = clock.after(ms, () => {
      resolve(new Promise<U>((settle) => settle(onTimeout())));
    });
    work.then(cancelTimer, cancelTimer);
    work.then(resolve, reject);
  });
}
