/**
 * Schedules units by the rule "longest processing time first". One unit runs on each core, and one more
 * while a core is idle, because tests with real servers spend much of their time waiting.
 */
import { readCpuCounters } from '../../src/node/cpu-load.js';
import type { Cancel, Clock } from '../../src/runtime/clock.js';
import type { Unit } from './unit.js';

/** The idle time of the cores is measured over this interval. */
export const idleCheckIntervalMs = 1000;
/** A further unit starts if the cores together were idle for this part of the interval. */
const idleCoresMin = 0.5;

export interface QueueOptions {
  /** This many units always run at the same time. */
  readonly jobs: number;
  readonly clock: Pick<Clock, 'every'>;
  /** Runs one unit. A rejection ends the queue after the running units. */
  readonly run: (unit: Unit) => Promise<void>;
  /** The queue asks this before each start. Once it returns true, no further unit starts. */
  readonly isOver: () => boolean;
  /** Returns the total idle time of all cores so far. */
  readonly readIdleMs?: () => number;
}

/** What the last run of a unit has shown. */
export interface History {
  readonly failed: number;
  readonly wallSeconds: number;
}

/**
 * Puts the units that failed last time first, so that a run fails early, and then the longest. Units
 * that need the whole machine come last, so that the cores drain only once. `estimateSeconds` is
 * asked about the units that have no history.
 */
export function orderUnits(
  units: readonly Unit[],
  history: ReadonlyMap<string, History>,
  estimateSeconds: (unit: Unit) => number,
): readonly Unit[] {
  const hasFailed = ({ name }: Unit): number => Number((history.get(name)?.failed ?? 0) > 0);
  const isAlone = (unit: Unit): number => Number(unit.needsWholeMachine === true);
  const findSeconds = (unit: Unit): number =>
    history.get(unit.name)?.wallSeconds ?? estimateSeconds(unit);
  return units.toSorted(
    (a, b) =>
      hasFailed(b) - hasFailed(a) || isAlone(a) - isAlone(b) || findSeconds(b) - findSeconds(a),
  );
}

/** Starts the units in their order. Resolves when the last one has ended, with those that never started. */
export async function runQueue(
  units: readonly Unit[],
  { jobs, clock, run, isOver, readIdleMs = () => readCpuCounters().idleMs }: QueueOptions,
): Promise<readonly Unit[]> {
  const waiting = [...units];
  const running = new Set<Unit>();
  const errors: unknown[] = [];
  let stopChecks: Cancel | undefined;
  await new Promise<void>((resolve) => {
    const hasRoomFor = (unit: Unit, runningMax: number): boolean =>
      running.size === 0 ||
      (running.size < runningMax && ![unit, ...running].some((one) => one.needsWholeMachine));
    const startUnits = (runningMax: number): void => {
      for (let [unit] = waiting; unit && hasRoomFor(unit, runningMax); [unit] = waiting) {
        if (errors.length > 0 || isOver()) break;
        running.add(unit);
        waiting.shift();
        void runAndContinue(unit);
      }
      if (running.size === 0) resolve();
    };
    const runAndContinue = async (unit: Unit): Promise<void> => {
      await run(unit).catch((error: unknown) => errors.push(error));
      running.delete(unit);
      startUnits(jobs);
    };
    let lastIdleMs = readIdleMs();
    stopChecks = clock.every(idleCheckIntervalMs, () => {
      const idleMs = readIdleMs();
      if (idleMs - lastIdleMs >= idleCoresMin * idleCheckIntervalMs) startUnits(jobs + 1);
      lastIdleMs = idleMs;
    });
    startUnits(jobs);
  });
  stopChecks?.();
  if (errors.length > 0) throw errors[0];
  return waiting;
}
