/** Measures several stores in the same rounds, and prints one row for each store and case. */
import { printTable } from '../../../src/cli/output.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { median } from '../median.js';
import type { ComparedSystem } from '../stores/compared-store.js';
import type { DefaultCluster } from '../stores/default-cluster.js';
import {
  measureSides,
  type RoundMeasurement,
  type RoundOptions,
  type Side,
  type Workload,
} from './rounds.js';
import { formatRatios } from './tables.js';

/** One store in one case. */
export interface Row<System> extends Side<System> {
  readonly store: string;
  /** The rows whose rates are the denominators of this row's ratios. */
  readonly bases: readonly Row<System>[];
  /** The distinct layouts that a cluster of Quorate has had after its runs. */
  readonly layouts: ReadonlySet<string>;
}

const columnTitles = [
  'case',
  'store',
  'operations/s',
  'ratio (spread)',
  'CPU us/op',
  'busiest loop us/op',
  'shards, led by the follower',
  'failed',
];

function formatCells<System>({ store, results, bases, layouts }: Row<System>): string[] {
  const formatMedian = (read: (round: RoundMeasurement) => number, digits = 0): string => {
    const figure = median(results.map(read));
    return Number.isNaN(figure) ? '-' : figure.toFixed(digits);
  };
  const ratios = bases.map((base) =>
    results.map(({ perSecond }, n) => perSecond / (base.results[n]?.perSecond ?? NaN)),
  );
  return [
    store,
    formatMedian(({ perSecond }) => perSecond),
    ratios.map((each, n) => `${formatRatios(each)} of ${bases[n]?.store}`).join('; '),
    formatMedian(({ cpuUs }) => cpuUs, 1),
    formatMedian(({ busiestLoopUs = NaN }) => busiestLoopUs, 1),
    [...layouts].join(' and '),
    String(sumBy(results, ({ failures }) => failures)),
  ];
}

/** Creates a row that checks the layout after each run, because the autopilot or an election can change it. */
export function createClusterRow<System>(
  store: string,
  cluster: System & DefaultCluster,
  load: Workload<System>,
  bases: readonly Row<System>[],
): Row<System> {
  const layouts = new Set<string>();
  const run: Workload<System>['run'] = async (system, seconds) => {
    const stats = await load.run(system, seconds);
    const { total, led } = await cluster.countShards();
    layouts.add(`${total}, ${led}`);
    if (led > 0 || layouts.size > 1) process.exitCode = 1;
    return stats;
  };
  return { store, system: cluster, load: { ...load, run }, results: [], bases, layouts };
}

export class StoreTable {
  private readonly cells: string[][] = [];
  private readonly options: RoundOptions;

  constructor(options: RoundOptions) {
    this.options = options;
  }

  /** A case that fails sets the exit code. The others still run, because loading takes minutes. */
  async measureCase<System extends ComparedSystem>(
    name: string,
    rows: readonly Row<System>[],
  ): Promise<void> {
    try {
      await measureSides(rows, this.options);
    } catch (error) {
      console.error(`${name} has failed:`, error);
      this.cells.push([name, 'FAILED']);
      process.exitCode = 1;
      return;
    }
    if (this.cells.length === 0) printProgress(columnTitles.join(' | '));
    for (const row of rows) {
      const cells = [name, ...formatCells(row)];
      this.cells.push(cells);
      printProgress(cells.join(' | '));
      if (row.results.some(({ failures }) => failures > 0)) process.exitCode = 1;
    }
  }

  print(): void {
    printTable(columnTitles, this.cells);
  }
}

export function printProgress(text: string): void {
  process.stderr.write(`${process.uptime().toFixed(0)} s: ${text}\n`);
}
