/**
 * Cooperative time slicing for loops over stored data. The engine reads and writes synchronously, so an `await` of it
 * gives no timer, heartbeat or request a turn. Every such loop therefore calls its `Pause` between two steps:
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

/** How long loops may work before the event loop gets a turn. An election needs a silence of 400 ms. */
export const timeSliceMs = 5;

/** Resolves at once while the time slice lasts, and in the next turn of the event loop when it is used up. */
export type Pause = () => Promise<void>;

type SliceClock = Pick<Clock, 'monotonicMs' | 'endOfTurn'>;

/** The start time of the next slice, for each clock on which a loop waits. */
const nextSlices = new WeakMap<SliceClock, Promise<number>>();

/** Begins a time slice for one loop. After a pause, the caller must check again what may have changed. */
export function timeSlice(clock: SliceClock): Pause {
  let startMs = clock.monotonicMs();
  return async () => {
    if (clock.monotonicMs() - startMs >= timeSliceMs) startMs = await waitForNextSlice(clock);
  };
}

/** All waiting loops resume together and share one slice. With a slice each, 100 shards would hold a turn for 500 ms. */
function waitForNextSlice(clock: SliceClock): Promise<number> {
  const waiting = nextSlices.get(clock);
  if (waiting !== undefined) return waiting;
  const next = new Promise<void>((resolve) => {
    clock.endOfTurn(resolve);
  }).then(() => {
    nextSlices.delete(clock);
    return clock.monotonicMs();
  });
  nextSlices.set(clock, next);
  return next;
}
