/**
 * The client takes the time and all timers from a `Clock`, so that tests can substitute a manual one.
 * The clock is not an option of the client, because it would then be part of the public types.
 */

/** Cancels a timer. Calling it twice, or after the timer has fired, has no effect. */
export type Cancel = () => void;

export interface Clock {
  /** Returns monotonic time in milliseconds. It stands still while the machine is suspended. */
  monotonicMs(): number;
  /** Returns the milliseconds since 1970, which is the time that deadlines refer to. */
  wallMs(): number;
  /** Calls `fire` after the delay. By default, the timer keeps the process alive until then. */
  after(delayMs: number, fire: () => void, options?: { keepsProcessAlive: boolean }): Cancel;
  every(intervalMs: number, tick: () => void): Cancel;
  /** Calls `run` at the end of the current event-loop tick, like `setImmediate`. */
  atEndOfTick(run: () => void): void;
}

export const systemClock: Clock = {
  monotonicMs: () => performance.now(),
  wallMs: () => Date.now(),
  after(delayMs, fire, options) {
    const timer = setTimeout(fire, delayMs);
    if (options?.keepsProcessAlive === false) timer.unref();
    return () => {
      clearTimeout(timer);
    };
  },
  every(intervalMs, tick) {
    const timer = setInterval(tick, intervalMs);
    return () => {
      clearInterval(timer);
    };
  },
  atEndOfTick(run) {
    setImmediate(run);
  },
};

const clocksByOwner = new WeakMap<object, Clock>();

/**
 * Assigns a clock to a client, or to the options from which a client is about to be created.
 *
 *     const client = new QuorateClient(assignClock({ endpoints }, manualClock));
 */
export function assignClock<Owner extends object>(owner: Owner, clock: Clock): Owner {
  clocksByOwner.set(owner, clock);
  return owner;
}

/** Returns the clock that `assignClock` has assigned, or else the system clock. */
export function findClock(owner: object): Clock {
  return clocksByOwner.get(owner) ?? systemClock;
}
