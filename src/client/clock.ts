/**
 * The client takes the time and all timers from a `Clock`, so that tests can substitute a manual one.
 * The clock is not an option of the client, because it would then be part of the public types.
 */
import { processClock, type Clock } from '../runtime/clock.js';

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

/** Returns the clock that `assignClock` has assigned, or else the real one. */
export function findClock(owner: object): Clock {
  return clocksByOwner.get(owner) ?? processClock;
}
