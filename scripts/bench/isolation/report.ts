/** Prints the tables of the isolation benchmarks, whose rows appear as they are measured. */
import type { Observation } from './observed-cluster.js';

export const turnMsTarget = 100;

type Cell = string | number;

/** Prints the heading, and returns a function that prints a row. The first and last cells are text. */
export function startTable(
  titles: readonly string[],
  nameWidth: number,
): (cells: readonly Cell[]) => void {
  const printRow = (cells: readonly Cell[]): void => {
    const padded = cells.map((cell, n) => {
      const text = typeof cell === 'number' ? cell.toFixed(0).replace('NaN', '-') : cell;
      if (n === 0) return text.padEnd(nameWidth);
      return n === titles.length - 1 ? text : text.padStart(titles[n]?.length ?? 0);
    });
    console.log(padded.join('  ').trimEnd());
  };
  printRow(titles);
  return printRow;
}

export const impactTitles = ['errors', 'lost leases', 'turn', 'elections'];

/** Returns the cells for `impactTitles`. */
export function listImpactCells({
  bystanders,
  turns,
  elections,
}: Observation<unknown>): readonly Cell[] {
  return [
    bystanders.map(({ errors }) => errors.length).join('+'),
    bystanders.map(({ lostLeases }) => lostLeases).join('+'),
    Math.max(...turns.map(({ cpuMs }) => cpuMs)),
    elections,
  ];
}

/** Prints the first error of each group of bystanders, and the profile of each long turn. */
export function printDetails({ bystanders, turns }: Observation<unknown>): void {
  for (const { errors } of bystanders)
    if (errors.length > 0) console.log(`    bystander's ${errors[0]}`);
  for (const [n, { cpuMs, functions }] of turns.entries())
    if (cpuMs > turnMsTarget && functions !== '')
      console.log(`    node ${n + 1}, ${cpuMs.toFixed(0)} ms: ${functions}`);
}
