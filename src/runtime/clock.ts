/**
 * The server and the client read the time and set timers only through a `Clock`, so that the simulator
 * and tests can substitute their own.
 */

import { uptime } from 'node:os';
import { performance } from 'node:perf_hooks';
import { SuspendAwareClock } from './steady-time.js';

/** Cancels a timer. Calling it twice, or after the timer has fired, has no effect. */
export type Cancel = () => void;

export interface Clock {
  /** Returns monotonic time in milliseconds. Only differences are meaningful. */
  monotonicMs(): number;
  /**
   * Returns wall-clock time in milliseconds since the Unix epoch. It may jump in either direction.
   */
  wallMs(): number;
  /** Calls `tick` about every `intervalMs`. Missed calls are skipped. */
  every(intervalMs: number, tick: () => void): Cancel;
  /** Calls `fire` after the delay. By default, the timer keeps the process alive until then. */
  after(delayMs: number, fire: () => void, options?: { keepsProcessAlive: boolean }): Cancel;
  /**
   * Calls `run` at the end of the current event-loop tick, after pending I/O has been read, like
   * `setImmediate`.
   */
  atEndOfTick(run: () => void): void;
}

/** The real clock of clients and tools. Its monotonic time stands still while the machine is suspended. */
export const processClock: Clock = {
  monotonicMs: () => performance.now(),
  wallMs: () => Date.now(),
  every(intervalMs, tick) {
    const timer = setInterval(tick, intervalMs);
    return () => {
      clearInterval(timer);
    };
  },
  after(delayMs, fire, options) {
    const timer = setTimeout(fire, delayMs);
    if (options?.keepsProcessAlive === false) timer.unref();
    return () => {
      clearTimeout(timer);
    };
  },
  atEndOfTick(run) {
    setImmediate(run);
  },
};

/**
 * The real clock of a node. Its monotonic time includes suspends, which read leases depend on. The
 * annotation keeps it out of the client's bundles.
 */
export const systemClock: Clock = /* @__PURE__ */ createSystemClock();

function createSystemClock(): Clock {
  // Suspend detection works only on Linux. On other systems the uptime follows the wall clock, which
  // can be changed.
  if (process.platform !== 'linux') return processClock;
  const steadyTime = new SuspendAwareClock({
    runningMs: () => performance.now(),
    wallMs: () => Date.now(),
    uptimeMs: () => uptime() * 1000,
  });
  return { ...processClock, monotonicMs: () => steadyTime.nowMs() };
}

const isSystemTime = (clock: Clock): boolean => clock.monotonicMs === systemClock.monotonicMs;

export interface ScopedClock extends Clock {
  /** Silences all timers of this clock, including later ones. */
  end(): void;
  hasEnded(): boolean;
}

/** Returns a clock whose timers all stop at `end()`. The methods of the given clock must not use `this`. */
export function createScopedClock(clock: Clock): ScopedClock {
  let hasEnded = false;
  const guard = (run: () => void) => (): void => {
    if (!hasEnded) run();
  };
  return {
    ...clock,
    every(intervalMs, tick) {
      const cancel = clock.every(intervalMs, () => (hasEnded ? cancel() : tick()));
      return cancel;
    },
    after: (delayMs, fire, options) => clock.after(delayMs, guard(fire), options),
    end() {
      hasEnded = true;
    },
    hasEnded: () => hasEnded,
  };
}

/**
 * Returns a cheaper clock for measuring durations in metrics. It skips suspend detection, which
 * saves one read of the wall clock.
 */
export function createStopwatch(clock: Clock): Pick<Clock, 'monotonicMs'> {
  return isSystemTime(clock) ? processClock : clock;
}

/**
 * Returns the event loop's total idle time. With a simulated clock, all time is idle, because computing
 * takes none.
 */
export function measureIdleMs(clock: Clock): number {
  return isSystemTime(clock) ? performance.nodeTiming.idleTime : clock.monotonicMs();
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
