/** Runs the load, run and clean phases of `quorate bench`, and reports their results. */
import { setMaxListeners } from 'node:events';
import { ReadLevel } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import type { ClientFlags } from '../options.js';
import { ExitCode, formatCount, printJson, UsageError } from '../output.js';
import { Drive, type DriveFigures, type DriveOptions } from './driver.js';
import { Records, type Loaded } from './records.js';
import { phaseJson, printPhase, problems, type PhaseFigures } from './report.js';
import {
  Loading,
  Running,
  recordsDefault,
  type Action,
  type ReadForm,
  type Subject,
  type Workload,
} from './workload.js';

const progressMs = 1000;

export type Phase = 'load' | 'run' | 'clean';

export interface BenchOptions {
  readonly workload: Workload;
  /**
   * The number of records. If undefined, the load phase uses the default and the run phase uses
   * those already loaded.
   */
  readonly records: number | undefined;
  readonly valueBytes: number;
  readonly reads: ReadForm;
  readonly prefix: string;
  readonly phases: ReadonlySet<Phase>;
  readonly drive: Omit<DriveOptions, 'stop'>;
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
  const records = new Records(client, options.prefix);
  const bench = new Bench(client, records, options, stop.signal);
  const measured = await bench.measure((figures) => {
    if (flags.output === 'table') printPhase(figures);
  });
  const removed = options.phases.has('clean') ? await records.remove() : undefined;
  if (flags.output === 'json')
    printJson({ phases: measured.map(phaseJson), removed: removed ?? null });
  else if (removed !== undefined) console.log(`clean: ${formatCount(removed)} records removed`);
  for (const text of complaints(measured, options, stop.signal)) {
    console.error(text);
    process.exitCode = ExitCode.unhealthy;
  }
}

function complaints(
  measured: readonly PhaseFigures[],
  { reads }: BenchOptions,
  stop: AbortSignal,
): readonly string[] {
  const isCurrent = reads.level === ReadLevel.LINEARIZABLE || reads.level === ReadLevel.LEASE;
  const found = measured.map(problems);
  const errors = found.reduce((sum, each) => sum + each.errors, 0);
  const missing = found.reduce((sum, each) => sum + each.missing, 0);
  return [
    ...(stop.aborted ? ['interrupted: the results cover the time until then'] : []),
    ...(errors > 0 ? [`${formatCount(errors)} operations failed`] : []),
    ...(missing > 0 && isCurrent
      ? [`${formatCount(missing)} operations did not find an acknowledged record`]
      : []),
  ];
}

class Bench {
  private readonly client: QuorateClient;
  private readonly records: Records;
  private readonly options: BenchOptions;
  private readonly stop: AbortSignal;

  constructor(client: QuorateClient, records: Records, options: BenchOptions, stop: AbortSignal) {
    this.client = client;
    this.records = records;
    this.options = options;
    this.stop = stop;
  }

  /**
   * Runs the load and run phases, and calls `onPhase` with the results of each as soon as it
   * finishes.
   */
  async measure(onPhase: (figures: PhaseFigures) => void): Promise<readonly PhaseFigures[]> {
    const { phases, valueBytes } = this.options;
    let loaded: Loaded = (await this.records.loaded()) ?? { records: 0, valueBytes };
    const measured: PhaseFigures[] = [];
    const show = (figures: PhaseFigures): void => {
      measured.push(figures);
      onPhase(figures);
    };
    if (phases.has('load')) {
      const count = this.options.records ?? recordsDefault;
      const figures = await this.load(count, loaded);
      show(figures);
      if (figures.interrupted || problems(figures).errors > 0) return measured;
      loaded = { records: Math.max(count, loaded.records), valueBytes };
      await this.records.mark(loaded);
    }
    if (phases.has('run') && !this.stop.aborted) show(await this.run(loaded));
    return measured;
  }

  private async load(count: number, loaded: Loaded): Promise<PhaseFigures> {
    // The marker is written before the first record, so that after an interruption the next run
    // recognizes the records as its own.
    await this.records.mark(loaded);
    const loading = new Loading(this.subject(this.options.valueBytes));
    const { drive } = this.options;
    const whole = { operations: count, seconds: Infinity, ratePerSecond: 0 };
    const figures = await this.drive(() => loading.next(), { ...drive, ...whole });
    return { phase: 'load', ...figures };
  }

  private async run(loaded: Loaded): Promise<PhaseFigures> {
    const { records = loaded.records, workload, reads, drive } = this.options;
    if (records > loaded.records || records === 0)
      throw new UsageError(
        `${loaded.records} records are loaded below '${this.options.prefix}'` +
          `${records > 0 ? `, not ${records}` : ''}: load them first (--phases load,run)`,
      );
    const subject = this.subject(this.options.valueBytes);
    const running = new Running(subject, { workload, records, reads });
    return { phase: 'run', ...(await this.drive(() => running.next(), drive)) };
  }

  private subject(valueBytes: number): Subject {
    const { client, records } = this;
    return { client, keyOf: records.keyOf, prefix: records.prefix, valueBytes };
  }

  private async drive(
    next: () => Action,
    options: Omit<DriveOptions, 'stop'>,
  ): Promise<DriveFigures> {
    const drive = new Drive(next, { ...options, stop: this.stop });
    const timer = process.stderr.isTTY
      ? setInterval(
          () => process.stderr.write(`\r${formatCount(drive.ended)} operations `),
          progressMs,
        )
      : undefined;
    try {
      return await drive.run();
    } finally {
      clearInterval(timer);
      if (timer !== undefined) process.stderr.write('\r');
    }
  }
}
