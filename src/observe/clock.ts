/**
 * The only place of the server that reads time or sets timers. Everything else is given a `Clock`,
 * so that a simulator can hand out its own.
 */

import { uptime } from 'node:os';
import { performance } from 'node:perf_hooks';
import { SteadyTime } from './steady-time.js';

/** Stops a timer; calling it twice, or after it fired, does nothing. */
export type Cancel = () => void;

export interface Clock {
  /** Milliseconds on a clock that never goes back, and continues in a suspend; only differences count. */
  monotonicMs(): number;
  /** Milliseconds since 1970; may jump. */
  wallMs(): number;
  /** Calls `tick` about every `intervalMs`; a late call is not made up for. */
  every(intervalMs: number, tick: () => void): Cancel;
  after(delayMs: number, fire: () => void): Cancel;
  /** Calls `run` at the end of this event-loop turn, after the input at hand has been read. */
  endOfTurn(run: () => void): void;
}

/** Elsewhere than on Linux the uptime follows the wall clock, which may be set. */
const steadyTime =
  process.platform === 'linux'
    ? new SteadyTime({
        runningMs: () => performance.now(),
        wallMs: () => Date.now(),
        uptimeMs: () => uptime() * 1000,
      })
    : undefined;

export const systemClock: Clock = {
  monotonicMs: () => steadyTime?.nowMs() ?? performance.now(),
  wallMs: () => Date.now(),
  every(intervalMs, tick) {
    const timer = setInterval(tick, intervalMs);
    return () => {
      clearInterval(timer);
    };
  },
  after(delayMs, fire) {
    const timer = setTimeout(fire, delayMs);
    return () => {
      clearTimeout(timer);
    };
  },
  endOfTurn(run) {
    setImmediate(run);
  },
};

/** Returns a clock for the durations in metrics. It does not look for a suspend, which saves a read of the wall clock. */
export function stopwatchOf(clock: Clock): Pick<Clock, 'monotonicMs'> {
  return clock === systemClock ? { monotonicMs: () => performance.now() } : clock;
}

const settled = Promise.resolve();

/** Calls `run` when the running code is done, as `queueMicrotask` does, but without its resource for async hooks. */
export function soon(run: () => void): void {
  void settled.then(run);
}
