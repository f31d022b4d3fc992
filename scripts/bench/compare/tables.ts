/** Runs the tables of a comparison, and prints them. Each system starts once for each table. */
import { MiB } from '../../../src/runtime/bytes.js';
import { printTable } from '../../../src/cli/output.js';
import { median } from '../median.js';
import { readRssMiB, waitUntilIdle } from '../process-figures.js';
import { withSystem, type ComparedSystem } from '../stores/compared-store.js';
import {
  describeRun,
  runAlternatingRounds,
  selectWorkloads,
  type ComparedSystems,
  type ComparisonOptions,
  type RoundMeasurement,
  type Target,
  type Workload,
  type WorkloadResult,
} from './rounds.js';
import { printWorkTable } from './work-table.js';

export interface Competitor<System> {
  readonly name: string;
  /** Starts the system on an empty directory. A system without shards ignores their number. */
  readonly start: (directory: string, shards: number) => Promise<System>;
}

export interface ComparisonTable<System> {
  readonly title: string;
  readonly shards: number;
  /** Another system that takes part in this table's rounds, and gets its own ratios. */
  readonly secondBase?: Competitor<System> | undefined;
  /** Loads the data that the workloads need. */
  readonly prepare?: (system: System) => Promise<void>;
  readonly workloads: readonly Workload<System>[];
}

export interface Comparison<System> {
  /** The system whose figures are the denominators of the ratios. */
  readonly base: Competitor<System>;
  readonly measured: Competitor<System>;
  readonly tables: readonly ComparisonTable<System>[];
}

const idleMemoryLimitMb = 600;
const loopDelayGoalMs = 50;
const startupWorkTimeoutMs = 5000;

/** Replaces a table's targets with those against an earlier build, which allow for noise. */
export function requireParity<System>(table: ComparisonTable<System>): ComparisonTable<System> {
  const target: Target = { figure: 'rate', required: 0.95, goal: 1 };
  return { ...table, workloads: table.workloads.map((workload) => ({ ...workload, target })) };
}

/** Runs the selected workloads. Sets exit code 1 if a request has failed, but not for a missed target. */
export async function runComparison<System extends ComparedSystem>(
  { base, measured, tables }: Comparison<System>,
  options: ComparisonOptions,
): Promise<void> {
  const selected = selectWorkloads(
    tables.flatMap(({ workloads }) => workloads),
    options.only,
  );
  console.log(describeRun(options));
  console.log(`Pairs of figures are: ${base.name}, ${measured.name}.`);
  console.log(`The goal for Quorate's event loop delay is ${loopDelayGoalMs} ms at p99.9.`);
  for (const table of tables) {
    const workloads = table.workloads.filter((workload) => selected.includes(workload));
    if (workloads.length === 0) continue;
    console.log(`\n${table.title}`);
    const use = <Result>(
      { start }: Competitor<System>,
      run: (system: System) => Promise<Result>,
    ): Promise<Result> => withSystem((directory) => start(directory, table.shards), run);
    const results = await use(base, (first) =>
      use(measured, (second) => {
        const run = (secondBase?: System): Promise<readonly WorkloadResult[]> =>
          runTable({ base: first, measured: second, secondBase }, { ...table, workloads }, options);
        return table.secondBase === undefined ? run() : use(table.secondBase, run);
      }),
    );
    if (table.secondBase !== undefined) {
      console.log(`\nThe same rounds, with pairs of: ${table.secondBase.name}, ${measured.name}.`);
      const rebased = results.map((each) => ({
        ...each,
        target: undefined,
        base: each.secondBase ?? [],
      }));
      printTable(columnTitles, rebased.map(formatRow));
    }
    printWorkTable(results, base.name);
  }
}

async function runTable<System extends ComparedSystem>(
  systems: ComparedSystems<System>,
  { prepare, workloads }: ComparisonTable<System>,
  options: ComparisonOptions,
): Promise<readonly WorkloadResult[]> {
  const both = [systems.base, systems.measured];
  const formatMemory = (): string =>
    both
      .map(({ pids }) => pids.reduce((sum, pid) => sum + (readRssMiB(pid) * MiB) / 1e6, 0))
      .map((megabytes) => megabytes.toFixed(0))
      .join(', ');
  await waitUntilIdle(systems.measured.pids, startupWorkTimeoutMs);
  console.log(`Idle memory of all nodes: ${formatMemory()} MB (at most ${idleMemoryLimitMb}).`);
  if (prepare !== undefined)
    for (const system of both.concat(systems.secondBase ?? [])) {
      const startMs = performance.now();
      await prepare(system);
      const seconds = (performance.now() - startMs) / 1000;
      process.stderr.write(`loaded the keys of one system in ${seconds.toFixed(0)} s\n`);
    }
  const results: WorkloadResult[] = [];
  for (const workload of workloads) {
    const result = await runAlternatingRounds(systems, workload, options);
    process.stderr.write(`${formatRow(result).join(' | ')}\n`);
    results.push(result);
    if ([...result.base, ...result.measured].some(({ failures }) => failures > 0))
      process.exitCode = 1;
  }
  printTable(columnTitles, results.map(formatRow));
  console.log(`Memory of all nodes after the load: ${formatMemory()} MB.`);
  return results;
}

const columnTitles = [
  'case',
  'operations/s',
  'ratio (spread)',
  'at least',
  'goal',
  'p50 ms',
  'p99 ms',
  'CPU us/op',
  'CPU ratio',
  'loop p99.9 ms',
  'failed',
];

/** Formats ratios as their median and range. */
export const formatRatios = (ratios: readonly number[]): string =>
  `${median(ratios).toFixed(2)} (${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)})`;

function formatVerdict({ figure }: Target, bound: number, ratio: number): string {
  const isMet = figure === 'rate' ? ratio >= bound : ratio <= bound;
  return `${figure === 'rate' ? '' : 'at most '}${bound} ${isMet ? 'met' : 'MISSED'}`;
}

export function formatRow({ name, target, base, measured }: WorkloadResult): string[] {
  type ReadFigure = (round: RoundMeasurement) => number;
  const listRatios = (read: ReadFigure): number[] =>
    base.map((round, n) => {
      const other = measured[n];
      return other === undefined ? NaN : read(other) / read(round);
    });
  const formatPair = (read: ReadFigure, digits: number): string =>
    [base, measured]
      .map((rounds) => median(rounds.map(read)))
      .map((figure) => (Number.isNaN(figure) ? '-' : figure.toFixed(digits)))
      .join(', ');
  const rateRatios = listRatios(({ perSecond }) => perSecond);
  const isLatency = target?.figure === 'p99';
  const judged = isLatency ? listRatios(({ p99Us }) => p99Us) : rateRatios;
  return [
    name,
    formatPair(({ perSecond }) => perSecond, 0),
    `${isLatency ? 'p99: ' : ''}${formatRatios(judged)}`,
    target === undefined ? '' : formatVerdict(target, target.required, median(judged)),
    target === undefined ? '' : formatVerdict(target, target.goal, median(judged)),
    formatPair(({ p50Us }) => p50Us / 1000, 2),
    formatPair(({ p99Us }) => p99Us / 1000, 1),
    formatPair(({ cpuUs }) => cpuUs, 0),
    median(listRatios(({ cpuUs }) => cpuUs)).toFixed(2),
    formatPair(({ loopDelayMs }) => loopDelayMs, 0),
    [base, measured].map((all) => all.reduce((sum, { failures }) => sum + failures, 0)).join(', '),
  ];
}
