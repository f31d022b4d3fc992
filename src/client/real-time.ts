/**
 * Timers and clocks that an application's fake timers do not affect. The cluster runs in real time,
 * so batches, deadlines and lease renewals must too.
 *
 * No module imports this file. In the published bundles, scripts/bundle-client.ts substitutes each
 * export for the global of the same name.
 */
import { hrtime } from 'node:process';
import timers from 'node:timers';
import { runInNewContext } from 'node:vm';

export { performance } from 'node:perf_hooks';
export const { setTimeout, setInterval, setImmediate } = timers;
export const { clearTimeout, clearInterval, clearImmediate } = timers;

export function queueMicrotask(callback: () => void): void {
  void Promise.resolve().then(callback);
}

// A new context has the real `Date`, even if the global one was replaced before this import.
const readWallMs = runInNewContext('Date.now') as () => number;
const capturedHrtime = hrtime;
export { readWallMs as 'Date.now', capturedHrtime as 'process.hrtime' };
