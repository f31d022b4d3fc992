/** Prints the work that Quorate does per operation. Its counts depend little on the machine's speed. */
import { printTable } from '../../../src/cli/output.js';
import { median } from '../median.js';
import type { RoundMeasurement, RoundWork, WorkloadResult } from './rounds.js';

const listWork = (rounds: readonly RoundMeasurement[] = []): readonly RoundWork[] =>
  rounds.flatMap(({ work }) => work ?? []);

function formatMedian(figures: readonly number[]): string {
  const figure = median(figures);
  return Number.isNaN(figure) ? '-' : figure.toFixed(figure < 10 ? 2 : 0);
}

/** Returns a row for the case, and one for each load or build with which its CPU time is compared. */
export function formatWorkRows(result: WorkloadResult, baseName: string): string[][] {
  const measured = listWork(result.measured);
  const sides = [
    [result.name, measured],
    ['  its baseline', listWork(result.baseline)],
    [`  in ${baseName}`, listWork(result.base)],
  ] as const;
  return sides
    .filter(([, rounds]) => rounds.length > 0)
    .map(([name, rounds]) => [
      name,
      formatMedian(rounds.map(({ loopCpuUs }) => loopCpuUs)),
      rounds === measured
        ? ''
        : formatMedian(
            rounds.map(({ loopCpuUs }, n) => (measured[n]?.loopCpuUs ?? NaN) / loopCpuUs),
          ),
      ...Object.keys(measured[0]?.counts ?? {}).map((title) =>
        formatMedian(rounds.map(({ counts }) => counts[title] ?? NaN)),
      ),
    ]);
}

export function printWorkTable(results: readonly WorkloadResult[], baseName: string): void {
  const [first] = listWork(results[0]?.measured);
  if (first === undefined) return;
  console.log('\nWork per operation, summed over the nodes:');
  printTable(
    ['case', 'loop CPU us', 'case / this row', ...Object.keys(first.counts)],
    results.flatMap((result) => formatWorkRows(result, baseName)),
  );
}
