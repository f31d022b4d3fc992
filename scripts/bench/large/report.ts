/** Collects and prints the results of the large-data benchmark. */
import { KiB } from '../../../src/runtime/bytes.js';
import { printTable } from '../../../src/cli/output.js';
import type { Baselines } from './baselines.js';
import type { WorkCost } from './metered-cluster.js';

interface WorkDefinition {
  /** The baselines whose sum is the least that this work could cost. */
  readonly baselines: readonly (keyof Baselines)[];
  /** The least ratio of the baseline's CPU time to that of the work. */
  readonly efficiencyMin?: number;
  /** The greatest ratio of the event loops' CPU time to the baseline's. */
  readonly loopShareMax?: number;
}

const copy = ['iterate', 'write'] as const;
const workDefinitions = {
  load: { baselines: ['write'] },
  import: { baselines: ['write'] },
  check: { baselines: ['iterate'], efficiencyMin: 0.6, loopShareMax: 0.1 },
  backup: { baselines: ['iterate', 'gzip'], efficiencyMin: 0.4, loopShareMax: 0.25 },
  restore: { baselines: copy, efficiencyMin: 0.25, loopShareMax: 1 },
  flushall: { baselines: ['iterate'] },
  increment: { baselines: ['iterate'] },
  split: { baselines: copy, efficiencyMin: 0.25, loopShareMax: 1 },
  replica: { baselines: copy, efficiencyMin: 0.4, loopShareMax: 0.4 },
} as const satisfies Readonly<Record<string, WorkDefinition>>;

/** Formats a figure, and says whether it meets its bound if it has one. */
export function formatVerdict(
  figure: number,
  relation: 'at least' | 'at most',
  bound: number | undefined,
): string {
  const text = figure.toFixed(figure < 10 ? 2 : 0);
  if (bound === undefined) return text;
  const isMet = relation === 'at least' ? figure >= bound : figure <= bound;
  return `${text} (${relation} ${bound}: ${isMet ? 'met' : 'MISSED'})`;
}

export class LargeDataReport {
  private readonly baselines: Baselines;
  private readonly rows: string[][] = [];
  private readonly findings: string[] = [];

  constructor(baselines: Baselines) {
    this.baselines = baselines;
    const costs = Object.entries(baselines).map(([name, cost]) => `${name} ${cost.toFixed(1)}`);
    console.log(`Baselines in CPU seconds per GiB: ${costs.join(', ')}.`);
  }

  /** Adds the row of a piece of work that covered `mib` of values. */
  addWork(name: keyof typeof workDefinitions, mib: number, cost: WorkCost): void {
    const { baselines, efficiencyMin, loopShareMax }: WorkDefinition = workDefinitions[name];
    const gib = mib / KiB;
    const baselineSeconds = gib * baselines.reduce((sum, part) => sum + this.baselines[part], 0);
    const { seconds, cpuSeconds, loopCpuSeconds, compactionCpuSeconds, nodeMib, commandMib } = cost;
    const row = [
      name,
      ...[seconds, cpuSeconds, loopCpuSeconds, compactionCpuSeconds].map((total) =>
        (total / gib).toFixed(1),
      ),
      formatVerdict(baselineSeconds / cpuSeconds, 'at least', efficiencyMin),
      formatVerdict(loopCpuSeconds / baselineSeconds, 'at most', loopShareMax),
      `${nodeMib.toFixed(0)}, ${commandMib === 0 ? '-' : commandMib.toFixed(0)}`,
      cost.stallMs.toFixed(0),
    ];
    process.stderr.write(`${row.join(' | ')}\n`);
    this.rows.push(row);
  }

  addFindings(...lines: readonly string[]): void {
    for (const line of lines) process.stderr.write(`${line}\n`);
    this.findings.push(...lines);
  }

  print(): void {
    printTable(
      [
        'work',
        's/GiB',
        'CPU s/GiB',
        'on the loop',
        'compaction',
        'baseline / CPU',
        'loop / baseline',
        'MiB: node, command',
        'stall ms',
      ],
      this.rows,
    );
    for (const line of this.findings) console.log(line);
  }
}
