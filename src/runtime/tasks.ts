/** Background work that repeats at an interval, or that runs once for all requests of an event-loop tick. */
import type { Cancel, Clock } from './clock.js';

/**
 * A timer that its owner starts and stops on demand. Starting or stopping it twice has no effect. If
 * `run` returns a promise, runs are skipped until it settles. `run` must handle its own errors.
 */
export class PeriodicTask {
  private readonly startTimer: () => Cancel;
  private cancelTimer: Cancel | undefined;

  constructor(clock: Pick<Clock, 'every'>, intervalMs: number, run: () => Promise<void> | void) {
    let running: Promise<void> | undefined;
    const runUnlessRunning = (): void => {
      if (running !== undefined) return;
      const result = run();
      if (result instanceof Promise) running = result.finally(() => (running = undefined));
    };
    this.startTimer = () => clock.every(intervalMs, runUnlessRunning);
  }

  get isStarted(): boolean {
    return this.cancelTimer !== undefined;
  }

  /** Starts the timer. The first run follows after one interval. */
  start(): this {
    this.cancelTimer ??= this.startTimer();
    return this;
  }

  stop(): void {
    this.cancelTimer?.();
    this.cancelTimer = undefined;
  }
}

/**
 * Returns a function that schedules `run` for the end of the event-loop tick, unless it is already
 * scheduled. A call from within `run` schedules it for the next tick. To run sooner, pass
 * `runAsMicrotask` as `atEndOfTick`.
 */
export function oncePerTick(clock: Pick<Clock, 'atEndOfTick'>, run: () => void): () => void {
  let isScheduled = false;
  const runScheduled = (): void => {
    isScheduled = false;
    run();
  };
  return () => {
    if (isScheduled) return;
    isScheduled = true;
    clock.atEndOfTick(runScheduled);
  };
}
