/**
 * Cooperative time slicing for loops over stored data. The engine reads and writes synchronously, so awaiting it
 * lets no timer, heartbeat or request run. Every such loop therefore calls its `Pause` between steps:
 *
 *     const pause = timeSlice(clock);
 *     for (const slot of slots) {
 *       await read(slot);
 *       await pause();
 *     }
 *
 * Only the given clock is consulted, so the simulator and the manual clock yield at the same points in every run.
 */
import type { Clock } from './clock.js';
import { nextTick } from './waits.js';

/**
 * The time for which loops may run before they yield to the event loop. It is far below the
 * election timeout of 400 ms.
 */
export const timeSliceMs = 5;

/**
 * Resolves immediately while the time slice lasts, and in the next event-loop tick once it is used
 * up.
 */
export type Pause = () => Promise<void>;

/** The clock methods that time slicing needs. */
export type SliceClock = Pick<Clock, 'monotonicMs' | 'atEndOfTick'>;

/** Holds, for each clock with waiting loops, a promise of the next slice's start time. */
const nextSliceStartByClock = new WeakMap<SliceClock, Promise<number>>();

/** The time slice of one loop. After each pause, the loop must revalidate any state that may have changed. */
export class TimeSlice {
  private readonly clock: SliceClock;
  private startMs: number;

  constructor(clock: SliceClock) {
    this.clock = clock;
    this.startMs = clock.monotonicMs();
  }

  get isUsedUp(): boolean {
    return this.clock.monotonicMs() - this.startMs >= timeSliceMs;
  }

  readonly pause: Pause = async () => {
    if (this.isUsedUp) this.startMs = await waitForNextSlice(this.clock);
  };
}

/** Starts a time slice for a loop that pauses after every step. */
export function timeSlice(clock: SliceClock): Pause {
  return new TimeSlice(clock).pause;
}

/**
 * Waits for the next time slice. All waiting loops resume together and share one slice. With a
 * slice each, 100 shards would block the event loop for 500 ms.
 */
function waitForNextSlice(clock: SliceClock): Promise<number> {
  const waiting = nextSliceStartByClock.get(clock);
  if (waiting !== undefined) return waiting;
  const next = nextTick(clock).then(() => {
    nextSliceStartByClock.delete(clock);
    return clock.monotonicMs();
  });
  nextSliceStartByClock.set(clock, next);
  return next;
}
