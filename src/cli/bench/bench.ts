/** Runs the load, run and clean phases of `quorate bench`, and reports their results. */
import { setMaxListeners } from 'node:events';
import { ReadLevel } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import type { ClientFlags } from '../options.js';
import { ExitCode, formatCount, printJson, UsageError } from '../output.js';
import { LoadDriver, type DriverStats, type DriverOptions } from './driver.js';
import { BenchRecords, type LoadedRecordsInfo } from './records.js';
import { formatPhaseJson, printPhaseStats, countProblems, type PhaseStats } from './report.js';
import {
  InsertGenerator,
  OperationGenerator,
  recordsDefault,
  type BenchOperation,
  type ReadOptions,
  type BenchTarget,
  type Workload,
} from './workload.js';

const progressIntervalMs = 1000;

export type Phase = 'load' | 'run' | 'clean';

export interface BenchOptions {
  readonly workload: Workload;
  /**
   * The number of records. If undefined, the load phase uses the default and the run phase uses
   * those already loaded.
   */
  readonly records: number | undefined;
  readonly valueBytes: number;
  readonly reads: ReadOptions;
  /** The prefix of all benchmark keys. */
  readonly prefix: string;
  readonly phases: ReadonlySet<Phase>;
  readonly driverOptions: Omit<DriverOptions, 'stop'>;
}

export async function runBench(
  client: QuorateClient,
  options: BenchOptions,
  flags: ClientFlags,
): Promise<void> {
  const stop = new AbortController();
  // Every client that waits for its next scheduled operation listens on this signal, so the
  // listener limit is lifted.
  setMaxListeners(0, stop.signal);
  // The handler runs only once, so a second Ctrl-C exits without waiting for operations in flight.
  process.once('SIGINT', () => {
    process.stderr.write('\nstopping; press Ctrl-C again to stop at once\n');
    stop.abort();
  });
  const records = new BenchRecords(client, options.prefix);
  const bench = new Bench(client, records, options, stop.signal);
  const measured = await bench.runMeasuredPhases((stats) => {
    if (flags.output === 'table') printPhaseStats(stats);
  });
  const removed = options.phases.has('clean') ? await records.deleteAll() : undefined;
  if (flags.output === 'json')
    printJson({ phases: measured.map(formatPhaseJson), removed: removed ?? null });
  else if (removed !== undefined) console.log(`clean: ${formatCount(removed)} records removed`);
  for (const text of listProblems(measured, options, stop.signal)) {
    console.error(text);
    process.exitCode = ExitCode.unhealthy;
  }
}

function listProblems(
  measured: readonly PhaseStats[],
  { reads }: BenchOptions,
  stop: AbortSignal,
): readonly string[] {
  const isLinearizable = reads.level === ReadLevel.LINEARIZABLE || reads.level === ReadLevel.LEASE;
  const found = measured.map(countProblems);
  const errors = found.reduce((sum, each) => sum + each.errors, 0);
  const missing = found.reduce((sum, each) => sum + each.missing, 0);
  return [
    ...(stop.aborted ? ['interrupted: the results cover the time until then'] : []),
    ...(errors > 0 ? [`${formatCount(errors)} operations failed`] : []),
    ...(missing > 0 && isLinearizable
      ? [`${formatCount(missing)} operations did not find an acknowledged record`]
      : []),
  ];
}

class Bench {
  private readonly client: QuorateClient;
  private readonly records: BenchRecords;
  private readonly options: BenchOptions;
  private readonly stopSignal: AbortSignal;

  constructor(
    client: QuorateClient,
    records: BenchRecords,
    options: BenchOptions,
    stop: AbortSignal,
  ) {
    this.client = client;
    this.records = records;
    this.options = options;
    this.stopSignal = stop;
  }

  /**
   * Runs the load and run phases, and calls `onPhase` with the results of each as soon as it
   * finishes.
   */
  async runMeasuredPhases(onPhase: (stats: PhaseStats) => void): Promise<readonly PhaseStats[]> {
    const { phases, valueBytes } = this.options;
    let loaded: LoadedRecordsInfo = (await this.records.readMarker()) ?? { records: 0, valueBytes };
    const measured: PhaseStats[] = [];
    const show = (stats: PhaseStats): void => {
      measured.push(stats);
      onPhase(stats);
    };
    if (phases.has('load')) {
      const count = this.options.records ?? recordsDefault;
      const stats = await this.runLoadPhase(count, loaded);
      show(stats);
      if (stats.interrupted || countProblems(stats).errors > 0) return measured;
      loaded = { records: Math.max(count, loaded.records), valueBytes };
      await this.records.writeMarker(loaded);
    }
    if (phases.has('run') && !this.stopSignal.aborted) show(await this.runWorkloadPhase(loaded));
    return measured;
  }

  private async runLoadPhase(count: number, loaded: LoadedRecordsInfo): Promise<PhaseStats> {
    // The marker key, which claims the prefix for the benchmark, is written first. After an
    // interruption, the next run can then tell that the records are benchmark data.
    await this.records.writeMarker(loaded);
    const loading = new InsertGenerator(this.createTarget(this.options.valueBytes));
    const { driverOptions } = this.options;
    const loadOptions = { operations: count, seconds: Infinity, ratePerSecond: 0 };
    const stats = await this.runDriver(() => loading.next(), { ...driverOptions, ...loadOptions });
    return { phase: 'load', ...stats };
  }

  private async runWorkloadPhase(loaded: LoadedRecordsInfo): Promise<PhaseStats> {
    const { records = loaded.records, workload, reads, driverOptions } = this.options;
    if (records > loaded.records || records === 0)
      throw new UsageError(
        `${loaded.records} records are loaded below '${this.options.prefix}'` +
          `${records > 0 ? `, not ${records}` : ''}: load them first (--phases load,run)`,
      );
    const target = this.createTarget(this.options.valueBytes);
    const running = new OperationGenerator(target, { workload, records, reads });
    return { phase: 'run', ...(await this.runDriver(() => running.next(), driverOptions)) };
  }

  private createTarget(valueBytes: number): BenchTarget {
    const { client, records } = this;
    return { client, formatKey: records.formatKey, prefix: records.prefix, valueBytes };
  }

  private async runDriver(
    next: () => BenchOperation,
    options: Omit<DriverOptions, 'stop'>,
  ): Promise<DriverStats> {
    const driver = new LoadDriver(next, { ...options, stop: this.stopSignal });
    const timer = process.stderr.isTTY
      ? setInterval(
          () => process.stderr.write(`\r${formatCount(driver.finishedCount)} operations `),
          progressIntervalMs,
        )
      : undefined;
    try {
      return await driver.run();
    } finally {
      clearInterval(timer);
      if (timer !== undefined) process.stderr.write('\r');
    }
  }
}
