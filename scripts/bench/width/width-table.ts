/** Formats the results of the width as the rows of a Markdown table. */
import { formatFigure } from '../compare/rounds.js';
import { formatRatios } from '../compare/tables.js';
import { median } from '../median.js';

export interface Round {
  readonly perSecond: number;
  /** The CPU time per operation in microseconds, summed over the store's processes. */
  readonly cpuUs: number;
}

/** One store in one case. Equal positions in the stores' rounds belong to the same turn. */
export interface StoreResult {
  readonly name: string;
  /** This is empty if the load has failed. */
  readonly rounds: readonly Round[];
}

export interface CaseResult {
  readonly name: string;
  readonly own: StoreResult;
  readonly rivals: readonly StoreResult[];
  readonly commit: StoreResult | undefined;
}

const listRatios = (measured: StoreResult, base: StoreResult): readonly number[] =>
  measured.rounds.map(({ perSecond }, n) => perSecond / (base.rounds[n]?.perSecond ?? NaN));

function formatRatio(measured: StoreResult, base: StoreResult): string {
  if (measured.rounds.length === 0 || base.rounds.length === 0) return 'failed';
  return formatRatios(listRatios(measured, base));
}

const formatMedian = ({ rounds }: StoreResult, figure: keyof Round): string =>
  rounds.length === 0 ? 'failed' : formatFigure(median(rounds.map((round) => round[figure])));

const joinCells = (cells: readonly string[]): string => `| ${cells.join(' | ')} |`;

export function formatHead(commit: string | undefined): string {
  const titles = ['load', 'Quorate /s', 'compared with', 'its rate', 'ratio (spread)'];
  titles.push('CPU us/op: Quorate', 'CPU us/op: other');
  if (commit !== undefined)
    titles.push(`ratio of ${commit}`, `this build / ${commit}`, `CPU us/op: ${commit}`);
  return `${joinCells(titles)}\n|${'---|'.repeat(titles.length)}`;
}

export function formatCase({ name, own, rivals, commit }: CaseResult): string {
  const listRivals = (format: (rival: StoreResult) => string): string =>
    rivals.map(format).join('; ');
  const cells = [
    name,
    formatMedian(own, 'perSecond'),
    listRivals((rival) => rival.name),
    listRivals((rival) => formatMedian(rival, 'perSecond')),
    listRivals((rival) => formatRatio(own, rival)),
    formatMedian(own, 'cpuUs'),
    listRivals((rival) => formatMedian(rival, 'cpuUs')),
  ];
  if (commit !== undefined)
    cells.push(
      listRivals((rival) => formatRatio(commit, rival)),
      formatRatio(own, commit),
      formatMedian(commit, 'cpuUs'),
    );
  return joinCells(cells);
}

/** Sorts the cases by their ratio to their first rival. Those without such a ratio come last. */
export function sortWorstFirst(results: readonly CaseResult[]): readonly CaseResult[] {
  const findRank = ({ own, rivals: [rival] }: CaseResult): number =>
    (rival && median(listRatios(own, rival))) || Number.MAX_VALUE;
  return results.toSorted((a, b) => findRank(a) - findRank(b));
}
