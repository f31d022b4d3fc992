/** Formats the lines that the runner prints. */
import { availableParallelism, cpus } from 'node:os';
import { sumBy } from '../../src/runtime/collections.js';
import type { Cost, Result } from './results.js';

/** The ranking shows this many units. */
const rankedUnitsMax = 20;

export function formatCost({ cpuSeconds, wallSeconds, unit }: Cost): string {
  const format = (seconds: number): string => seconds.toFixed(1).padStart(7);
  return `${format(cpuSeconds)} s CPU ${format(wallSeconds)} s wall  ${unit}`;
}

export function formatResult(result: Result): string {
  return `${result.failed === 0 ? 'ok    ' : 'FAILED'} ${formatCost(result)}`;
}

/** Returns the lines that show the total cost, and the units that took the most CPU time. */
export function formatRanking(results: readonly Result[], wallSeconds: number): readonly string[] {
  const cpuMinutes = sumBy(results, ({ cpuSeconds }) => cpuSeconds) / 60;
  const machine = `${availableParallelism()} cores of ${cpus()[0]?.model ?? 'an unknown CPU'}`;
  return [
    'The most expensive units:',
    ...results
      .toSorted((a, b) => b.cpuSeconds - a.cpuSeconds)
      .slice(0, rankedUnitsMax)
      .map(formatCost),
    `${results.length} units took ${cpuMinutes.toFixed(1)} minutes of CPU time, and ${(wallSeconds / 60).toFixed(1)} minutes on ${machine}`,
  ];
}

/** Returns the last lines of a run, which end with `N passed, N failed` only if no unit remains. */
export function formatCounts(results: readonly Result[], remaining: number): readonly string[] {
  const count = (kind: 'passed' | 'failed' | 'skipped'): number =>
    sumBy(results, (one) => one[kind]);
  return [
    ...results.filter(({ failed }) => failed > 0).map(formatResult),
    ...(count('skipped') > 0 ? [`${count('skipped')} skipped`] : []),
    `${count('passed')} passed, ${count('failed')} failed${remaining > 0 ? `, ${remaining} units not run` : ''}`,
  ];
}
