/**
 * Runs a range of seeds through a simulator: `npm run sim -- --kind node --seeds 1000 --seed-from
 * 1`.
 *
 * Prints progress, seeds per minute, and the count of each fault and operation. A failing seed is
 * rerun with tracing, and the command that reproduces it is printed. Exits with 0 if all seeds
 * passed and, in a large enough run, every kind of event occurred at least once; otherwise with 1.
 */
import { fork } from 'node:child_process';
import { parseArgs } from 'node:util';
import { Coverage } from '../test/sim/coverage.js';
import { failureReport } from '../test/sim/failure-report.js';
import { simKinds, type SimKind, type SimResult } from '../test/sim/kinds.js';

interface SimArguments {
  readonly kind: SimKind;
  /** Number of consecutive seeds to run, starting at `seedFrom`. */
  readonly seeds: number;
  readonly seedFrom: number;
  /** No new seed starts after this many minutes. 0 means no time limit. */
  readonly minutes: number;
  /** Virtual time that each seed simulates. */
  readonly seconds: number;
  readonly workers: number;
  /** The run stops after this many seeds have failed. */
  readonly failuresMax: number;
  /** If true, runs only the first seed and prints its event trace. */
  readonly trace: boolean;
  /** Prints each seed's trace hash, which must be the same in every run. */
  readonly hashes: boolean;
  /**
   * Checks determinism by running each seed in two processes and comparing the results. The real
   * clocks of the second process run fast.
   */
  readonly twice: boolean;
}

const progressIntervalMs = 5000;
const clockSpeedUp = 100_000;

const usage = `usage: npm run sim -- [--kind ${simKinds.map(({ name }) => name).join('|')}] [--seeds N] [--seed-from S] [--minutes M]
                     [--seconds S] [--workers 1] [--failures 1] [--trace] [--hashes] [--twice]`;

function readArguments(): SimArguments {
  const { values } = parseArgs({
    options: {
      kind: { type: 'string', default: 'core' },
      seeds: { type: 'string' },
      'seed-from': { type: 'string', default: '1' },
      minutes: { type: 'string', default: '0' },
      seconds: { type: 'string' },
      workers: { type: 'string', default: '1' },
      failures: { type: 'string', default: '1' },
      trace: { type: 'boolean', default: false },
      hashes: { type: 'boolean', default: false },
      twice: { type: 'boolean', default: false },
    },
  });
  const kind = simKinds.find(({ name }) => name === values.kind);
  if (kind === undefined)
    throw new RangeError(`--kind must be one of ${simKinds.map(({ name }) => name).join(', ')}`);
  const minutes = parseInteger('--minutes', values.minutes, 0);
  const seeds = values.seeds ?? (minutes > 0 ? '1000000' : '1000');
  return {
    kind,
    minutes,
    seeds: parseInteger('--seeds', seeds, 1),
    seedFrom: parseInteger('--seed-from', values['seed-from'], 0),
    seconds: parseInteger('--seconds', values.seconds ?? String(kind.seconds), 1),
    workers: values.twice ? 2 : parseInteger('--workers', values.workers, 1),
    failuresMax: parseInteger('--failures', values.failures, 1),
    trace: values.trace,
    hashes: values.hashes,
    twice: values.twice,
  };
}

function parseInteger(name: string, text: string, min: number): number {
  const value = Number(text);
  if (!Number.isInteger(value) || value < min || value > 0xffff_ffff) {
    throw new RangeError(`${name} must be a whole number of at least ${min}, got ${text}`);
  }
  return value;
}

/** Collects simulation results and prints progress. */
class SimulationReport {
  readonly coverage: Coverage<string>;
  readonly failures: SimResult[] = [];
  private finishedSeedCount = 0;
  /** With `--twice`, the first result of each seed whose second run is still pending. */
  private readonly firstResultsBySeed = new Map<number, SimResult>();
  private readonly startedAtMs = performance.now();
  private lastProgressAtMs = this.startedAtMs;
  private readonly args: SimArguments;

  constructor(args: SimArguments) {
    this.args = args;
    this.coverage = new Coverage(args.kind.covered);
  }

  addResult(told: SimResult): void {
    const result = this.args.twice ? this.compareWithFirstRun(told) : told;
    if (result === undefined) return;
    this.finishedSeedCount++;
    this.coverage.add(result.coverage);
    if (result.failure !== undefined) this.failures.push(result);
    if (this.args.hashes) console.log(`seed ${result.seed} ${result.hash}`);
    const now = performance.now();
    if (now - this.lastProgressAtMs < progressIntervalMs) return;
    this.lastProgressAtMs = now;
    const of = this.args.minutes > 0 ? '' : ` of ${this.args.seeds}`;
    console.log(`${this.finishedSeedCount}${of} seeds, ${this.seedsPerMinute} a minute`);
  }

  /** Compares the two runs of a seed. Returns undefined until both results have arrived. */
  private compareWithFirstRun(result: SimResult): SimResult | undefined {
    const other = this.firstResultsBySeed.get(result.seed);
    this.firstResultsBySeed.set(result.seed, result);
    if (other === undefined) return undefined;
    this.firstResultsBySeed.delete(result.seed);
    if (other.hash === result.hash) return result;
    const failure = `took different courses in two processes: ${other.hash}, ${result.hash}`;
    return { ...result, failure };
  }

  /** True once no further seed should start. */
  get shouldStop(): boolean {
    const { failuresMax, minutes } = this.args;
    const isLate = minutes > 0 && performance.now() - this.startedAtMs > minutes * 60_000;
    return this.failures.length >= failuresMax || isLate;
  }

  get seedsPerMinute(): number {
    return Math.round((this.finishedSeedCount * 60_000) / (performance.now() - this.startedAtMs));
  }

  /** Prints the summary, and returns true if the run passed. */
  async printSummary(): Promise<boolean> {
    const { kind, seconds } = this.args;
    for (const what of kind.covered) {
      console.log(`${String(this.coverage.counts[what]).padStart(10)}  ${what}`);
    }
    for (const failure of this.failures) {
      console.log(`\n${(await failureReport(kind, failure, seconds)).join('\n')}\n`);
    }
    const never = this.coverage.missing.filter((what) => !kind.rare.includes(what));
    const missing = this.finishedSeedCount >= kind.coverageSeedsMin ? never : [];
    for (const what of missing) console.log(`never happened: ${what}`);
    const failed = this.failures.length;
    console.log(
      `${this.finishedSeedCount} seeds of ${seconds} virtual seconds, ${this.seedsPerMinute} a minute: ` +
        `${this.finishedSeedCount - failed} passed, ${failed} failed`,
    );
    return failed === 0 && missing.length === 0;
  }
}

async function runSeedWithTrace({ kind, seedFrom: seed, seconds }: SimArguments): Promise<boolean> {
  const print = (line: string): void => {
    console.log(line);
  };
  const result = await kind.run({ seed, seconds, traceLines: 1, print });
  console.log(result.failure ?? 'passed');
  console.log(`trace hash ${result.hash}`);
  return result.failure === undefined;
}

async function runInProcess(args: SimArguments, report: SimulationReport): Promise<void> {
  const { kind, seconds } = args;
  for (let seed = args.seedFrom; seed < args.seedFrom + args.seeds && !report.shouldStop; seed++)
    report.addResult(await kind.run({ seed, seconds, traceLines: 0 }));
}

/**
 * Runs the seeds in worker processes. The seeds are divided round-robin among the workers, except
 * that with `--twice` each worker runs all seeds.
 */
async function runInWorkers(args: SimArguments, report: SimulationReport): Promise<void> {
  const workers = Array.from({ length: args.workers }, (_, share) =>
    fork(import.meta.filename, process.argv.slice(2), {
      execArgv: process.execArgv,
      env: { ...process.env, QUORATE_SIM_SHARE: String(share) },
    }),
  );
  const ended = workers.map(
    (worker) =>
      new Promise<void>((resolve, reject) => {
        worker.on('message', (result: SimResult) => {
          report.addResult(result);
          if (report.shouldStop) for (const one of workers) one.kill();
        });
        worker.on('exit', (code, signal) => {
          if (code === 0 || signal !== null) resolve();
          else reject(new Error(`a worker ended with exit code ${code}`));
        });
      }),
  );
  await Promise.all(ended);
}

/**
 * Makes this process look as if it got almost no CPU. Simulated code that reads a real clock then
 * takes another course in every run, and not only on an overloaded machine.
 */
function speedUpRealClocks(): void {
  const readMonotonicMs = performance.now.bind(performance);
  const originMs = Date.now() - readMonotonicMs();
  performance.now = () => readMonotonicMs() * clockSpeedUp;
  Date.now = () => Math.floor(originMs + performance.now());
}

async function runWorkerSeeds(args: SimArguments, share: number): Promise<void> {
  const { kind, seconds, seedFrom, seeds, workers, twice } = args;
  if (twice && share === 1) speedUpRealClocks();
  const [first, step] = twice ? [seedFrom, 1] : [seedFrom + share, workers];
  for (let seed = first; seed < seedFrom + seeds; seed += step) {
    process.send?.(await kind.run({ seed, seconds, traceLines: 0 }));
  }
}

async function main(): Promise<void> {
  const args = readArguments();
  const share = process.env['QUORATE_SIM_SHARE'];
  if (share !== undefined) {
    await runWorkerSeeds(args, Number(share));
    process.disconnect?.();
    return;
  }
  if (args.trace) {
    process.exitCode = (await runSeedWithTrace(args)) ? 0 : 1;
    return;
  }
  const report = new SimulationReport(args);
  if (args.workers > 1) await runInWorkers(args, report);
  else await runInProcess(args, report);
  process.exitCode = (await report.printSummary()) ? 0 : 1;
}

main().catch((error: unknown) => {
  console.error(error instanceof Error ? error.message : error);
  console.error(usage);
  process.exitCode = 2;
});
