/**
 * Keeps the cost of each test file, and ranks the files. Every run of a suite has its own record,
 * a file with one line of JSON for each test file. `test/support/file-times.ts` appends the lines.
 */
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

export interface FileCost {
  /** The part of the suite that ran the file. */
  readonly part: string;
  readonly file: string;
  readonly wallSeconds: number;
  /** User plus system time. On Linux, it includes the processes that the file has started. */
  readonly cpuSeconds: number;
}

/** This many records of each suite are kept. `.ci/run` has the same limit. */
export const keptRecordsMax = 20;
/** The ranking shows this many files. */
const rankedFilesMax = 20;

/** Creates an empty record in `directory`, deletes the oldest ones, and returns the new one's path. */
export function createCostRecord(directory: string, now: Date): string {
  mkdirSync(directory, { recursive: true });
  const newestFirst = readdirSync(directory)
    .filter((name) => name.endsWith('.jsonl'))
    .sort()
    .reverse();
  for (const name of newestFirst.slice(keptRecordsMax - 1))
    rmSync(join(directory, name), { force: true });
  const path = join(directory, `${now.toISOString().replaceAll(':', '-')}.jsonl`);
  writeFileSync(path, '');
  return path;
}

export function readCostRecord(path: string): readonly FileCost[] {
  return readFileSync(path, 'utf8')
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => JSON.parse(line) as FileCost);
}

export function formatCost({ cpuSeconds, wallSeconds, file }: FileCost): string {
  const format = (seconds: number): string => seconds.toFixed(1).padStart(7);
  return `${format(cpuSeconds)} s CPU ${format(wallSeconds)} s wall  ${file}`;
}

/** Matches the lines of `formatCost`. */
export const costLinePattern = /^ *\d+\.\d s CPU +\d+\.\d s wall {2}/;

/** Returns the lines that show the total, and the files that took the most CPU time. */
export function formatRanking(costs: readonly FileCost[]): readonly string[] {
  if (costs.length === 0) return [];
  const totalSeconds = costs.reduce((sum, { cpuSeconds }) => sum + cpuSeconds, 0);
  return [
    `${costs.length} test files took ${Math.round(totalSeconds)} s of CPU. The most expensive:`,
    ...[...costs]
      .sort((one, other) => other.cpuSeconds - one.cpuSeconds)
      .slice(0, rankedFilesMax)
      .map((cost) => `${formatCost(cost)} (${cost.part})`),
  ];
}
