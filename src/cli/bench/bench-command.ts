/**
 * Defines `quorate bench`, which runs the YCSB core workloads against a cluster through the client
 * library.
 */
import { Command } from 'commander';
import { ReadLevel } from '../../../proto/messages.js';
import {
  parseInteger,
  parseReadLevel,
  parseMaxStalenessMs,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import { UsageError } from '../output.js';
import type { BenchOptions, Phase } from './bench.js';
import { recordsDefault, workloads, type Workload } from './workload.js';
import { parseDurationMs } from '../duration.js';
import { defaultLimits } from '../../config/limits.js';

const recordsMax = 100_000_000;
const secondsDefault = 10;
const { valueBytesMax } = defaultLimits;
const clientsMax = 10_000;
const rateMax = 1_000_000;
const phaseNames: readonly Phase[] = ['load', 'run', 'clean'];
const distributions = ['zipfian', 'uniform', 'latest'] as const;

interface BenchFlags extends ClientFlags {
  readonly workload: string;
  readonly records?: string;
  readonly operations?: string;
  /** How long the run phase lasts, such as '5m'. */
  readonly time?: string;
  readonly clients: string;
  readonly valueBytes: string;
  /** The key distribution: zipfian, uniform or latest. */
  readonly keys?: string;
  /** The read consistency level. */
  readonly level: string;
  readonly maxStaleness?: string;
  /** The number of operations to start per second. */
  readonly rate?: string;
  readonly batching: boolean;
  readonly prefix: string;
  readonly phases: string;
  /** If true, the benchmark's records are deleted at the end. */
  readonly clean?: boolean;
}

export function benchCommand(): Command {
  return withClientFlags(new Command('bench'))
    .option('-w, --workload <letter>', 'YCSB workload: a, b, c, d, e or f', 'a')
    .option(
      '--records <n>',
      `number of records (default: those already loaded, else ${recordsDefault})`,
    )
    .option('--operations <n>', 'stop after this many operations')
    .option(
      '--time <duration>',
      `stop after this time, e.g. 5m (bare number: seconds; default without --operations: ${secondsDefault}s)`,
    )
    .option('--clients <n>', 'concurrent operations', '64')
    .option('--value-bytes <n>', 'size of each value', '1000')
    .option(
      '--keys <distribution>',
      'key distribution: zipfian, uniform or latest (default: that of the workload)',
    )
    .option('--level <level>', 'read level: linearizable, lease, at-least or stale', 'linearizable')
    .option(
      '--max-staleness <duration>',
      'maximum age of a read (bare number: milliseconds; default: 5s with stale, none with at-least)',
    )
    .option(
      '--rate <n>',
      'open loop: start this many operations each second, however long they take',
    )
    .option('--no-batching', 'send each operation as its own RPC')
    .option('--prefix <text>', 'prefix of all keys; no other data may use it', 'bench/')
    .option('--phases <list>', 'phases to run: load, run, clean', 'load,run')
    .option('--clean', 'remove the records at the end')
    .action(async (flags: BenchFlags) => {
      const options = parseFlags(flags);
      // Imported lazily, so that `--help` does not load the histogram library.
      const { runBench } = await import('./bench.js');
      const { batching } = flags;
      return withClient(flags, (client) => runBench(client, options, flags), { batching });
    });
}

function parseFlags(flags: BenchFlags): BenchOptions {
  const workload = workloads[flags.workload.toLowerCase()];
  if (workload === undefined)
    throw new UsageError(
      `--workload must be one of ${Object.keys(workloads).join(', ')}, got '${flags.workload}'`,
    );
  if (flags.prefix === '') throw new UsageError('--prefix must not be empty');
  const optional = (name: string, text: string | undefined, max: number): number | undefined =>
    text === undefined ? undefined : parseInteger(name, text, 1, max);
  const operations = optional('--operations', flags.operations, Number.MAX_SAFE_INTEGER);
  const level = parseReadLevel(flags.level);
  return {
    workload: { ...workload, keys: parseDistribution(flags.keys) ?? workload.keys },
    records: optional('--records', flags.records, recordsMax),
    valueBytes: parseInteger('--value-bytes', flags.valueBytes, 1, valueBytesMax),
    reads: {
      level,
      maxStalenessMs: parseMaxStalenessMs(flags.maxStaleness),
    },
    prefix: flags.prefix,
    phases: parsePhases(flags.phases, flags.clean ?? false),
    driverOptions: {
      clients: parseInteger('--clients', flags.clients, 1, clientsMax),
      operations: operations ?? Infinity,
      seconds: parseSeconds(flags.time) ?? (operations === undefined ? secondsDefault : Infinity),
      ratePerSecond: optional('--rate', flags.rate, rateMax) ?? 0,
      sessions: level === ReadLevel.AT_LEAST,
    },
  };
}

function parseSeconds(text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  return parseDurationMs('--time', text, { unit: 's', min: 1, max: 86_400 }) / 1000;
}

function parseDistribution(text: string | undefined): Workload['keys'] | undefined {
  if (text === undefined) return undefined;
  const found = distributions.find((name) => name === text);
  if (found !== undefined) return found;
  throw new UsageError(`--keys must be one of ${distributions.join(', ')}, got '${text}'`);
}

function parsePhases(text: string, clean: boolean): ReadonlySet<Phase> {
  const phases = text.split(',').map((part) => {
    const found = phaseNames.find((name) => name === part.trim());
    if (found !== undefined) return found;
    throw new UsageError(`--phases must be a list of ${phaseNames.join(', ')}, got '${text}'`);
  });
  return new Set<Phase>(clean ? [...phases, 'clean'] : phases);
}
