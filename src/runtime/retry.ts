/** Polling, retries and exponential backoff. Each caller states when its loop ends. */
import type { Awaitable } from './awaitable.js';
import type { Clock } from './clock.js';
import { sleep } from './waits.js';

/**
 * Calls `check` at once and after every interval, and returns its first result other than false and
 * undefined. Returns undefined if a check fails at or after the timeout.
 */
export async function pollUntil<T>(
  clock: Pick<Clock, 'after' | 'monotonicMs'>,
  { intervalMs, timeoutMs }: { readonly intervalMs: number; readonly timeoutMs: number },
  check: () => Awaitable<T | false | undefined>,
): Promise<T | undefined> {
  const deadlineMs = clock.monotonicMs() + timeoutMs;
  for (;;) {
    const result = await check();
    if (result !== false && result !== undefined) return result;
    if (clock.monotonicMs() >= deadlineMs) return undefined;
    await sleep(clock, intervalMs);
  }
}

/**
 * Repeats `attempt` until it succeeds. After a failure, `chooseDelayMs` returns the pause before the next
 * attempt, or throws to give up. Both get the number of failures so far.
 */
export async function retry<T>(
  clock: Pick<Clock, 'after'>,
  attempt: (failures: number) => Promise<T>,
  chooseDelayMs: (error: unknown, failures: number) => number,
): Promise<T> {
  for (let failures = 0; ;)
    try {
      return await attempt(failures);
    } catch (error) {
      await sleep(clock, chooseDelayMs(error, ++failures));
    }
}

/** Delays that double up to a limit, such as 100, 200, 400, 500, 500. The caller adds any jitter. */
export class Backoff {
  private readonly firstMs: number;
  private readonly delayMsMax: number;
  private count = 0;

  constructor(firstMs: number, delayMsMax: number) {
    this.firstMs = firstMs;
    this.delayMsMax = delayMsMax;
  }

  nextMs(): number {
    return Math.min(this.firstMs * 2 ** this.count++, this.delayMsMax);
  }

  reset(): void {
    this.count = 0;
  }
}
