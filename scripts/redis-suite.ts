/**
 * `npm run redis-suite` runs the unmodified tests of Redis 7.0 against Quorate, except those listed in
 * test/resp/redis-suite-skips.txt. They run in cluster mode, in database 9 of the plain port, and in its
 * database 0 with keys on four shards. It prints one line per unit, and finally `N passed, N failed`.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Command, InvalidArgumentError, Option } from 'commander';
import { LocalCluster } from '../src/testing/local-cluster.js';
import { printTable } from '../src/cli/output.js';
import { parseAddress, type Address } from '../src/config/address.js';
import { databaseSkipFile, readSkips, shardedSkipFile, skipFile } from './redis-suite/skips.js';
import { ensureRedisSource } from './redis-suite/source.js';
import {
  runUnit,
  type SuiteMode,
  type SuiteUnit,
  type SuiteUnitResult,
} from './redis-suite/unit.js';

/**
 * The files ("units") of Redis' test suite to run. `protocol` must run first, because `list` leaves
 * configuration limits behind that would make `protocol` fail.
 */
const suiteUnits: readonly SuiteUnit[] = [
  { name: 'protocol', checks: 19 },
  // The unit has one more test, which runs only on servers that use jemalloc.
  { name: 'type/string', checks: 71 },
  { name: 'type/incr', checks: 23 },
  { name: 'keyspace', checks: 41 },
  { name: 'expire', checks: 56 },
  { name: 'info-command', checks: 3 },
  { name: 'quit', checks: 3 },
  { name: 'multi', checks: 35 },
  { name: 'scan', checks: 17 },
  { name: 'type/hash', checks: 72 },
  { name: 'type/set', checks: 94 },
  { name: 'type/zset', checks: 269 },
  { name: 'type/list', checks: 219 },
  { name: 'type/list-3', checks: 9 },
  { name: 'type/stream', checks: 63 },
  { name: 'type/stream-cgroups', checks: 48 },
  { name: 'bitfield', checks: 16 },
  { name: 'bitops', checks: 45 },
  { name: 'geo', checks: 59 },
  { name: 'hyperloglog', checks: 16 },
  // The edit skips the large data sets, whose 66,000 values are written one by one.
  {
    name: 'sort',
    checks: 17,
    edit: {
      find: 'set result [create_random_dataset $num $cmd]',
      replace: 'if {$num > 16} continue; set result [create_random_dataset $num $cmd]',
    },
  },
  { name: 'dump', checks: 11 },
  { name: 'pubsub', checks: 30 },
  // The edit removes the tag that makes the suite skip this unit on external servers.
  { name: 'pubsubshard', checks: 9, edit: { find: ' external:skip', replace: '' } },
  // The unit runs its tests twice under the same names, with FUNCTION and with EVAL. The edit keeps
  // only the EVAL pass, because Quorate lacks FUNCTION.
  { name: 'scripting', checks: 102, edit: { find: 'is_eval {0 1}', replace: 'is_eval {1}' } },
  { name: 'other', checks: 13 },
  { name: 'slowlog', checks: 9 },
  { name: 'introspection', checks: 27 },
  { name: 'introspection-2', checks: 43 },
];

/**
 * Raises the size limits, because the suite sends a 4 MB value and a command with 20,000 arguments.
 */
const serverFlags = {
  'log-level': 'warn',
  'redis-flush': 'true',
  'batch-length-max': '30000',
};

const modes: readonly SuiteMode[] = ['cluster', 'database', 'sharded'];
const skipFilesByMode = { cluster: [], database: [databaseSkipFile], sharded: [shardedSkipFile] };

interface SuiteOptions {
  /** By default, the units run in all modes. */
  readonly mode?: SuiteMode;
  /** The units (test files) to run. By default, all run. */
  readonly only?: readonly SuiteUnit[];
  /** If set, runs only the tests in the skip list, and reports those that pass. */
  readonly listed?: true;
  readonly verbose?: true;
  /** An existing server to test instead of a new cluster. All its data is deleted. */
  readonly against?: Address;
}

const formatShortName = ({ name }: SuiteUnit): string => name.replace('type/', '');

function parseUnits(text: string): readonly SuiteUnit[] {
  return text.split(',').map((name) => {
    const unit = suiteUnits.find((each) => formatShortName(each) === name);
    if (unit !== undefined) return unit;
    throw new InvalidArgumentError(`must be some of ${suiteUnits.map(formatShortName).join(',')}.`);
  });
}

function parseAddressOption(text: string): Address {
  const address = parseAddress(text);
  if (address !== undefined) return address;
  throw new InvalidArgumentError('must be HOST:PORT.');
}

/**
 * Calls `use` with the address of a new cluster. One node suffices, because replication only adds
 * time and changes no reply.
 */
async function withCluster(
  mode: SuiteMode,
  use: (address: Address) => Promise<void>,
): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-redis-suite-'));
  try {
    const cluster = await LocalCluster.start({
      nodes: 1,
      shards: mode === 'sharded' ? 4 : 1,
      basePort: 0,
      redis: true,
      directory,
      flags: serverFlags,
    });
    try {
      const { redisAddress = '', redisPlainAddress = '' } = cluster.node(1);
      await use(parseAddressOption(mode === 'cluster' ? redisAddress : redisPlainAddress));
      cluster.assertRunning();
    } finally {
      await cluster.stop();
    }
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Summarizes the number of skipped tests per reason. */
function summarizeSkipReasons(
  { skipped }: SuiteUnitResult,
  skips: ReadonlyMap<string, string>,
): string {
  const counts = new Map<string, number>();
  for (const name of skipped) {
    const reason = skips.get(name) ?? 'not chosen';
    counts.set(reason, (counts.get(reason) ?? 0) + 1);
  }
  return [...counts].map(([reason, count]) => `${count}: ${reason}`).join('\n');
}

function printReport(runs: readonly SuiteUnitResult[], skips: ReadonlyMap<string, string>): void {
  printTable(
    ['unit', 'passed', 'failed', 'skipped'],
    runs.map((run) => [
      formatShortName(run.unit),
      String(run.passed.length),
      String(run.failed),
      summarizeSkipReasons(run, skips),
    ]),
  );
  const passed = runs.reduce((sum, run) => sum + run.passed.length, 0);
  const failed = runs.reduce((sum, run) => sum + run.failed, 0);
  console.log(`${passed} passed, ${failed} failed`);
  process.exitCode = failed === 0 ? 0 : 1;
}

/** Reports on the tests in the skip list. A test that passes should be removed from the list. */
function reportSkipListTests(
  runs: readonly SuiteUnitResult[],
  skips: ReadonlyMap<string, string>,
): void {
  const passed = new Set(runs.flatMap((run) => run.passed));
  for (const name of passed) console.log(`passes: ${name}`);
  console.log(`${passed.size} of ${skips.size} checks in ${skipFile} pass: remove them there`);
  process.exitCode = passed.size === 0 ? 0 : 1;
}

const {
  only = suiteUnits,
  mode: onlyMode,
  listed,
  verbose,
  against,
} = new Command('redis-suite')
  .description("Runs Redis' own tests against a new Quorate cluster.")
  .option('--only <units>', suiteUnits.map(formatShortName).join(','), parseUnits)
  .addOption(
    new Option(
      '--mode <mode>',
      'only the cluster port, database 9, or database 0 on four shards',
    ).choices(modes),
  )
  .option('--listed', 'run only the checks that are skipped otherwise, and name those that pass')
  .option('--against <host:port>', 'another server; all its data is deleted', parseAddressOption)
  .option('--verbose', 'print what the tests print')
  .parse()
  .opts<SuiteOptions>();

async function runUnits(source: string): Promise<void> {
  const allSkips = new Map<string, string>();
  const runs: SuiteUnitResult[] = [];
  for (const mode of onlyMode === undefined ? modes : [onlyMode]) {
    const skips = [skipFile, ...skipFilesByMode[mode]].flatMap((file) => [...readSkips(file)]);
    for (const [name, reason] of skips) allSkips.set(name, reason);
    const choice = skips.flatMap(([name]) => [listed === true ? '--only' : '--skiptest', name]);
    const runAt = async (address: Address): Promise<void> => {
      for (const unit of only) {
        const run = await runUnit(unit, {
          source,
          ...address,
          choice,
          mode,
          isVerbose: verbose === true,
        });
        if (listed !== true) for (const problem of run.problems) console.log(problem);
        const name = mode === 'cluster' ? unit.name : `${unit.name}, ${mode}`;
        runs.push({ ...run, unit: { ...run.unit, name } });
      }
    };
    await (against === undefined ? withCluster(mode, runAt) : runAt(against));
  }
  (listed === true ? reportSkipListTests : printReport)(runs, allSkips);
}

async function main(): Promise<void> {
  let source;
  try {
    source = await ensureRedisSource();
  } catch (error) {
    const reason = error instanceof Error ? error.message.trim() : String(error);
    // In CI, a run that has checked nothing must not pass.
    if ((process.env['CI'] ?? '') !== '') {
      console.error(`Redis' tests cannot run here, and CI is set: ${reason}`);
      process.exitCode = 1;
    } else
      console.log(
        `skipped, because Redis' tests cannot run here: ${reason}\n0 passed, 0 failed, 1 skipped`,
      );
    return;
  }
  await runUnits(source);
}

await main();
