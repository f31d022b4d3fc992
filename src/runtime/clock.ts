/**
 * This is the only server module that reads the time or sets timers. All other code receives a
 * `Clock`, so that the simulator and tests can substitute their own.
 */

import { uptime } from 'node:os';
import { performance } from 'node:perf_hooks';
import { SuspendAwareClock } from './steady-time.js';

/** Cancels a timer. Calling it twice, or after the timer has fired, has no effect. */
export type Cancel = () => void;

export interface Clock {
  /**
   * Returns monotonic time in milliseconds, including time during which the machine was suspended.
   * Only differences are meaningful.
   */
  monotonicMs(): number;
  /**
   * Returns wall-clock time in milliseconds since the Unix epoch. It may jump in either direction.
   */
  wallMs(): number;
  /** Calls `tick` about every `intervalMs`. Missed calls are skipped. */
  every(intervalMs: number, tick: () => void): Cancel;
  after(delayMs: number, fire: () => void): Cancel;
  /**
   * Calls `run` at the end of the current event-loop tick, after pending I/O has been read, like
   * `setImmediate`.
   */
  atEndOfTick(run: () => void): void;
}

/**
 * Suspend detection works only on Linux. On other systems the uptime follows the wall clock, which
 * can be changed.
 */
const steadyTime =
  process.platform === 'linux'
    ? new SuspendAwareClock({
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
  atEndOfTick(run) {
    setImmediate(run);
  },
};

/**
 * Returns a cheaper clock for measuring durations in metrics. It skips suspend detection, which
 * saves one read of the wall clock.
 */
export function createStopwatch(clock: Clock): Pick<Clock, 'monotonicMs'> {
  return clock === systemClock ? { monotonicMs: () => performance.now() } : clock;
}

/**
 * Returns the event loop's total idle time. With a simulated clock, all time is idle, because computing
 * takes none.
 */
export function measureIdleMs(clock: Clock): number {
  return clock === systemClock ? performance.nodeTiming.idleTime : clock.monotonicMs();
}

const resolvedPromise = Promise.resolve();

/**
 * Runs `run` as a microtask. Unlike `queueMicrotask`, it does not allocate an async-hooks resource.
 */
export function runAsMicrotask(run: () => void): void {
  void resolvedPromise.then(run);
}

/** Returns the time for which the event loop has been busy since the process started. */
export function readEventLoopBusyMs(): number {
  return Math.floor(performance.eventLoopUtilization().active);
}
