/** One run of a suite. It runs units, and records and prints the result of each as it arrives. */
import { join } from 'node:path';
import { processClock } from '../../src/runtime/clock.js';
import { countResults, formatFailure } from '../run-program.js';
import { estimateSeconds, readCosts } from './costs.js';
import { orderUnits, runQueue } from './queue.js';
import { formatResult } from './report.js';
import {
  hashSource,
  indexByUnit,
  type Conditions,
  type Result,
  type ResultLog,
} from './results.js';
import { UnitProcesses } from './unit-processes.js';
import type { Outcome, Unit } from './unit.js';

export interface SuiteRunOptions {
  readonly conditions: Conditions;
  readonly log: ResultLog;
  /** The logs of the units go below this directory. */
  readonly directory: string;
  readonly jobs: number;
  /** No unit starts after this many minutes. */
  readonly minutes: number;
}

const roundSeconds = (seconds: number): number => Number(seconds.toFixed(2));

export class SuiteRun {
  /** These are the results of this run so far. */
  readonly results: Result[] = [];
  /** Once the run has been stopped, this says why. Units that end after that have no result. */
  stopReason: string | undefined;
  private readonly options: SuiteRunOptions;
  private readonly processes: UnitProcesses;

  constructor(options: SuiteRunOptions) {
    this.options = options;
    const { suite } = options.conditions;
    this.processes = new UnitProcesses({
      logDirectory: join(options.directory, 'logs', suite),
      unitMinutesMax: suite === 'release' ? 120 : 30,
      onLateFailure: (unit, outcome) => this.record(unit, outcome, 0),
    });
  }

  /** Runs the units, and returns those that the time limit or a stop has kept from starting. */
  runAll(units: readonly Unit[]): Promise<readonly Unit[]> {
    const { log, conditions, jobs, minutes } = this.options;
    const history = indexByUnit(log.read().filter(({ suite }) => suite === conditions.suite));
    const costs = readCosts();
    const ordered = orderUnits(units, history, (unit) => estimateSeconds(unit, costs));
    return runQueue(ordered, {
      jobs,
      clock: processClock,
      run: (unit) => this.run(unit),
      isOver: () => this.stopReason !== undefined || process.uptime() > minutes * 60,
    });
  }

  async run(unit: Unit): Promise<void> {
    const begunAtMs = performance.now();
    const outcome = await this.processes.run(unit);
    const { suite, source } = this.options.conditions;
    // A later run will trust this result, so it must not carry the hash of other files than the unit saw.
    if (suite === 'release' && hashSource() !== source)
      this.stop('the source files have changed during the run', 'SIGTERM');
    this.record(unit, outcome, (performance.now() - begunAtMs) / 1000);
  }

  stop(reason: string, signal: NodeJS.Signals): void {
    this.stopReason ??= reason;
    this.processes.signal(signal);
  }

  close(): Promise<void> {
    return this.processes.close();
  }

  private record(unit: Unit, outcome: Outcome, wallSeconds: number): void {
    if (this.stopReason !== undefined) return;
    const result: Result = {
      unit: unit.name,
      ...countResults(outcome),
      wallSeconds: roundSeconds(wallSeconds),
      cpuSeconds: roundSeconds(outcome.cpuSeconds),
      ...this.options.conditions,
      node: unit.node?.version ?? this.options.conditions.node,
      time: new Date().toISOString(),
    };
    this.options.log.append(result);
    this.results.push(result);
    console.log(formatResult(result));
    if (result.failed > 0) console.log(formatFailure(outcome.output));
  }
}
