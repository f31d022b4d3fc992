/**
 * Slows down all clocks and timers of a process that loads this module with `--import`. To a node, that looks
 * like a faster machine, so a large script stays within its time limits. `slowClockOptions` in fixture.ts uses it.
 */
import { syncBuiltinESMExports } from 'node:module';
import os from 'node:os';

const slowdown = 5;
/** The wall clocks of all nodes agree, because they begin to lag at the same moment. */
const originMs = Number(new URL(import.meta.url).searchParams.get('origin'));

const real = {
  monotonicMs: performance.now.bind(performance),
  wallMs: Date.now,
  uptime: os.uptime,
  setTimeout,
  setInterval,
};

const stretch =
  (start: (fire: () => void, delayMs: number, ...rest: unknown[]) => unknown) =>
  (fire: () => void, delayMs = 0, ...rest: unknown[]): unknown =>
    start(fire, Math.min(delayMs * slowdown, 2 ** 31 - 1), ...rest);

performance.now = () => real.monotonicMs() / slowdown;
Date.now = () => Math.floor(originMs + (real.wallMs() - originMs) / slowdown);
os.uptime = () => real.uptime() / slowdown;
Object.assign(globalThis, {
  setTimeout: stretch(real.setTimeout),
  setInterval: stretch(real.setInterval),
});
syncBuiltinESMExports();
