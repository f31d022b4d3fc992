/**
 * Runs workloads against systems that take turns, so that a change in the machine's speed affects
 * them equally. Only the ratio within a round is meaningful.
 */
import { printTable } from '../../../src/cli/output.js';
import { LoadRecorder, type LoadStats } from '../load/load-stats.js';
import { median } from '../median.js';
import { readThreadCpuSeconds, sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import type { ComparedSystem } from '../stores/compared-store.js';
import { warmUpCpuSeconds, warmUpSeconds } from '../warm-up.js';

export interface RoundOptions {
  /** Number of rounds per case. The median is reported. */
  readonly turns: number;
  /** Duration of a round before scaling. */
  readonly seconds: number;
  /** Factor for the numbers of keys and clients, and for durations. */
  readonly scale: number;
}

export interface ComparisonOptions extends RoundOptions {
  /** Number of keys that the main tables load, before scaling. */
  readonly keys: number;
  /** Selects cases; see `selectWorkloads`. */
  readonly only: string | undefined;
}

/** Bounds for the ratio of Quorate's figure to the other system's. */
export interface Target {
  /** A rate must reach the bounds, and a p99 latency must not exceed them. */
  readonly figure: 'rate' | 'p99';
  readonly required: number;
  readonly goal: number;
}

export interface Workload<System> {
  readonly name: string;
  readonly target?: Target | undefined;
  /** Workloads with the same code path share one full warm-up. */
  readonly codePath: string;
  /** The nearest cheap load. The measured system also runs it in each round, to compare their costs. */
  readonly baseline?: Workload<System>;
  /** Restores the data that a run of this duration needs. This is not measured. */
  reset?(system: System, seconds: number): Promise<void>;
  /** Runs the load for about the given time, and rejects unless it has had its effects. */
  run(system: System, seconds: number): Promise<LoadStats>;
}

export interface RoundMeasurement extends LoadStats {
  /** Throughput in operations per second. */
  readonly perSecond: number;
  /** CPU time per operation in microseconds, summed over all nodes. */
  readonly cpuUs: number;
  /** The worst node's p99.9 event loop delay, or NaN for a system other than Quorate. */
  readonly loopDelayMs: number;
  /** The CPU time per operation of the busiest event loop, which limits Quorate on separate machines. */
  readonly busiestLoopUs?: number | undefined;
  /** The work per operation, if the system counts it. */
  readonly work?: RoundWork | undefined;
}

export interface RoundWork {
  /** The part of `cpuUs` that the event loops took. */
  readonly loopCpuUs: number;
  readonly counts: Readonly<Record<string, number>>;
}

const referenceKeyCount = 1_000_000;
const keyCountMin = 1000;
const referenceTurns = 3;
const runSecondsMin = 1;
/** Compaction that outlasts this wait runs on during the other system's round. */
const backgroundWorkTimeoutMs = 20_000;

export const scaleKeyCount = ({ keys, scale }: ComparisonOptions): number =>
  Math.max(keyCountMin, Math.round(keys * scale));

const scaleSeconds = (seconds: number, scale: number): number =>
  Math.max(runSecondsMin, seconds * scale);

/** Describes the size of a run, and warns if it is too small for published figures. */
export function describeRun(options: ComparisonOptions): string {
  const { turns, seconds, scale } = options;
  const keys = scaleKeyCount(options);
  const size =
    `${turns} rounds of ${scaleSeconds(seconds, scale)} s, ` +
    `${scaleSeconds(warmUpSeconds, scale)} s of warm-up, ` +
    `${keys.toLocaleString('en')} keys in the main table.`;
  return keys < referenceKeyCount || scale < 1 || turns < referenceTurns
    ? `SHORTENED RUN: ${size} Few keys fit in the caches, and a short warm-up slows Quorate.`
    : size;
}

/**
 * Selects workloads by a comma-separated list. A term that is the whole name of one of `all`
 * selects only that workload. Any other term selects every name that contains it.
 */
export function selectWorkloads<Named extends { readonly name: string }>(
  all: readonly Named[],
  only: string | undefined,
  option = '--only',
): readonly Named[] {
  if (only === undefined) return all;
  const selected = only.split(',').flatMap((text) => {
    const term = text.trim();
    const exact = all.filter(({ name }) => name === term);
    const found = exact.length > 0 ? exact : all.filter(({ name }) => name.includes(term));
    if (found.length === 0)
      throw new Error(`${option}: no case matches '${term}': ${all.map((w) => w.name).join(', ')}`);
    return found;
  });
  return all.filter((workload) => selected.includes(workload));
}

/**
 * Adapts a generator that takes a request count, such as h2load, to runs of a given duration. The
 * count follows from the rate of the previous run against the same system.
 */
export function runByDuration<System extends object>(
  firstCallCount: number,
  runCalls: (system: System, calls: number) => Promise<LoadStats>,
): Workload<System>['run'] {
  const rates = new WeakMap<System, number>();
  return async (system, seconds) => {
    const rate = rates.get(system);
    const stats = await runCalls(system, rate === undefined ? firstCallCount : rate * seconds);
    rates.set(system, stats.operations / stats.seconds);
    return stats;
  };
}

const warmCodePaths = new WeakMap<ComparedSystem, Set<string>>();

/** Warms up in full for a code path that is new to the system, and briefly otherwise. */
export async function warmUp<System extends ComparedSystem>(
  system: System,
  workload: Workload<System>,
  scale: number,
): Promise<void> {
  const paths = warmCodePaths.get(system) ?? new Set();
  const share = paths.has(workload.codePath) || system.startsWarm === true ? 0 : scale;
  warmCodePaths.set(system, paths.add(workload.codePath));
  const endMs = performance.now() + scaleSeconds(warmUpSeconds, share) * 1000;
  // Only Quorate compiles its code while it runs, and so needs a minimum of CPU time.
  const cpuSeconds = system.takeLoopDelay === undefined ? 0 : warmUpCpuSeconds * share;
  const endCpuSeconds = sumCpuSeconds(system.pids) + cpuSeconds;
  while (performance.now() < endMs || sumCpuSeconds(system.pids) < endCpuSeconds) {
    await workload.reset?.(system, runSecondsMin);
    await workload.run(system, runSecondsMin);
  }
  await waitUntilIdle(system.pids, backgroundWorkTimeoutMs);
}

/** Measures one round. Its CPU time includes the background work that it leaves behind. */
async function measureRound<System extends ComparedSystem>(
  system: System,
  workload: Workload<System>,
  seconds: number,
): Promise<RoundMeasurement> {
  await workload.reset?.(system, seconds);
  await system.takeLoopDelay?.();
  const readLoopSeconds = (): number[] =>
    system.pids.map((pid) => readThreadCpuSeconds([pid], ({ isMain }) => isMain));
  const countsBefore = await system.readWorkCounts?.();
  const [cpuBefore, loopBefore] = [sumCpuSeconds(system.pids), readLoopSeconds()];
  const stats = await workload.run(system, seconds);
  const loopDelay = await system.takeLoopDelay?.();
  await waitUntilIdle(system.pids, backgroundWorkTimeoutMs);
  const cpuUs = ((sumCpuSeconds(system.pids) - cpuBefore) * 1e6) / stats.operations;
  const loopsUs = readLoopSeconds().map(
    (total, n) => ((total - (loopBefore[n] ?? NaN)) * 1e6) / stats.operations,
  );
  const loopCpuUs = loopsUs.reduce((sum, each) => sum + each, 0);
  const counts = Object.entries((await system.readWorkCounts?.()) ?? {}).map(
    ([name, total]) => [name, (total - (countsBefore?.[name] ?? NaN)) / stats.operations] as const,
  );
  return {
    ...stats,
    perSecond: stats.operations / stats.seconds,
    cpuUs,
    busiestLoopUs: loopDelay && Math.max(...loopsUs),
    work: countsBefore && { loopCpuUs, counts: Object.fromEntries(counts) },
    loopDelayMs: loopDelay?.p999Ms ?? NaN,
  };
}

/** The rounds of one workload. Equal positions in the lists belong to the same round. */
export interface WorkloadResult {
  readonly name: string;
  readonly target: Target | undefined;
  readonly base: readonly RoundMeasurement[];
  readonly measured: readonly RoundMeasurement[];
  readonly secondBase?: readonly RoundMeasurement[];
  /** The rounds of the workload's baseline on the measured system. */
  readonly baseline?: readonly RoundMeasurement[];
}

export interface ComparedSystems<System> {
  readonly base: System;
  readonly measured: System;
  readonly secondBase?: System | undefined;
}

/** Reverses the sides in every other round, so that a drift of the machine affects them equally. */
export const orderSides = <Item>(sides: readonly Item[], turn: number): readonly Item[] =>
  turn % 2 === 0 ? sides : sides.toReversed();

/** Warms the systems up, and runs a workload on them in alternating rounds. */
export async function runAlternatingRounds<System extends ComparedSystem>(
  systems: ComparedSystems<System>,
  workload: Workload<System>,
  options: ComparisonOptions,
): Promise<WorkloadResult> {
  const rounds: Record<keyof typeof systems | 'baseline', RoundMeasurement[]> = {
    base: [],
    secondBase: [],
    measured: [],
    baseline: [],
  };
  const sides = [
    { system: systems.base, load: workload, results: rounds.base },
    { system: systems.secondBase, load: workload, results: rounds.secondBase },
    { system: systems.measured, load: workload, results: rounds.measured },
    { system: systems.measured, load: workload.baseline, results: rounds.baseline },
  ].flatMap(({ system, load, results }) => (system && load ? { system, load, results } : []));
  await measureSides(sides, options);
  return { name: workload.name, target: workload.target, ...rounds };
}

/** A system with its load, and the list that receives its rounds. */
export interface Side<System> {
  readonly system: System;
  readonly load: Workload<System>;
  readonly results: RoundMeasurement[];
}

/** Warms each side up, and then lets the sides take turns. */
export async function measureSides<System extends ComparedSystem>(
  sides: readonly Side<System>[],
  { turns, seconds, scale }: RoundOptions,
): Promise<void> {
  for (const { system, load } of sides) await warmUp(system, load, scale);
  for (let turn = 0; turn < turns; turn++)
    for (const { system, load, results } of orderSides(sides, turn))
      results.push(await measureRound(system, load, scaleSeconds(seconds, scale)));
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

export const formatFigure = (figure: number): string =>
  figure.toLocaleString('en', { maximumSignificantDigits: 3 });

/** Measures two figures in alternating rounds. */
export async function alternate(
  turns: number,
  sides: Readonly<Record<keyof Pair, () => Promise<number>>>,
): Promise<readonly Pair[]> {
  const pairs: Pair[] = [];
  for (let turn = 0; turn < turns; turn++) {
    const pair = { base: NaN, measured: NaN };
    for (const side of orderSides(['base', 'measured'] as const, turn))
      pair[side] = await sides[side]();
    pairs.push(pair);
  }
  return pairs;
}

/** Repeats `operation` in concurrent loops for the given time, and returns the rate per second. */
export async function measureRate(
  seconds: number,
  operations: readonly (() => Promise<unknown>)[],
): Promise<number> {
  const stats = await LoadRecorder.repeat(operations, seconds);
  return stats.operations / stats.seconds;
}

/** Prints pairs of figures, with their ratios beside the targets. */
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
