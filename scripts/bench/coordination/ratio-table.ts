/** Measures pairs of figures in alternating rounds, and prints their ratios beside the targets. */
import { printTable } from '../../../src/cli/output.js';
import { median } from '../median.js';

export interface RoundOptions {
  /** Duration of each round. */
  readonly seconds: number;
  readonly turns: number;
  /** Factor for the numbers of watchers and keys, and for the warm-up. */
  readonly scale: number;
}

export interface RatioCase {
  readonly name: string;
  readonly comparedWith: string;
  /** The target is a minimum for a rate, and a maximum for the others. */
  readonly unit: '/s' | 'ms' | 'ms CPU';
  readonly target?: number | undefined;
}

/** The two figures of one round. */
export interface Pair {
  readonly measured: number;
  readonly base: number;
}

export const scaleCount = (count: number, { scale }: RoundOptions): number =>
  Math.max(2, Math.round(count * Math.min(1, scale)));

const formatFigure = (figure: number): string =>
  figure.toLocaleString('en', { maximumSignificantDigits: 3 });

/** Swaps the order of the sides in each round, so that a drift of the machine affects both equally. */
export async function alternate(
  turns: number,
  sides: Readonly<Record<keyof Pair, () => Promise<number>>>,
): Promise<readonly Pair[]> {
  const pairs: Pair[] = [];
  for (let turn = 0; turn < turns; turn++) {
    const first = turn % 2 === 0 ? await sides.base() : undefined;
    const measured = await sides.measured();
    pairs.push({ measured, base: first ?? (await sides.base()) });
  }
  return pairs;
}

/** Repeats `operation` in concurrent loops for the given time, and returns the rate per second. */
export async function measureRate(
  seconds: number,
  operations: readonly (() => Promise<unknown>)[],
): Promise<number> {
  const startMs = performance.now();
  let count = 0;
  await Promise.all(
    operations.map(async (operation) => {
      for (; performance.now() < startMs + seconds * 1000; count++) await operation();
    }),
  );
  return (count * 1000) / (performance.now() - startMs);
}

export class RatioTable {
  private readonly rows: string[][] = [];

  constructor({ seconds, turns, scale }: RoundOptions, shards = '1 shard') {
    const warning = scale < 1 ? 'SHORTENED RUN: ' : '';
    console.log(`${warning}3 nodes, ${shards}; medians of ${turns} rounds of ${seconds} s.`);
  }

  add({ name, comparedWith, unit, target }: RatioCase, pairs: readonly Pair[]): void {
    const ratios = pairs.map(({ measured, base }) => measured / base);
    const ratio = median(ratios);
    const formatSide = (side: keyof Pair): string =>
      `${formatFigure(median(pairs.map((pair) => pair[side])))} ${unit}`;
    const isMet = target === undefined || (unit === '/s' ? ratio >= target : ratio <= target);
    const row = [
      name,
      formatSide('measured'),
      comparedWith,
      formatSide('base'),
      formatFigure(ratio),
      `${formatFigure(Math.min(...ratios))} to ${formatFigure(Math.max(...ratios))}`,
      target === undefined ? '' : `${unit === '/s' ? '>=' : '<='} ${target}`,
      isMet ? '' : 'MISSED',
    ];
    process.stderr.write(`${row.join(' | ')}\n`);
    this.rows.push(row);
  }

  print(): void {
    printTable(['case', '', 'compared with', '', 'ratio', 'rounds', 'target', ''], this.rows);
  }
}
