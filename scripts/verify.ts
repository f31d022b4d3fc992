/**
 * Runs one of the suites of `suites.ts`. It prints a line for each unit, the most expensive units, and
 * finally `N passed, N failed`. Each result is appended to .build/results.jsonl, and the output of each
 * unit is in .build/logs/SUITE/. The variable RESULTS_DIRECTORY replaces .build for both.
 */
import { spawnSync } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { availableParallelism } from 'node:os';
import { join, resolve } from 'node:path';
import { Argument, Command, InvalidArgumentError } from 'commander';
import { projectRoot } from './project-root.js';
import { listChangedPaths, readModules, selectTestFiles } from './runner/changed-tests.js';
import { formatCounts, formatRanking } from './runner/report.js';
import {
  findFurthestSeed,
  hashSource,
  haveSameConditions,
  indexByUnit,
  ResultLog,
  type Conditions,
  type Result,
} from './runner/results.js';
import { SuiteRun } from './runner/suite-run.js';
import { matchesName, type NodeInstallation, type Unit } from './runner/unit.js';
import * as suites from './suites.js';
import { findTier, listTestFiles, needsSystem } from './test-files.js';

const suiteNames = ['quick', 'changed', 'ci', 'release'] as const;
const exitCodes = { passed: 0, failed: 1, usage: 2, incomplete: 3 } as const;
/** More units than this at once would mostly compete for the disk and the memory. */
const defaultJobsMax = 8;

interface Flags {
  readonly only?: readonly string[];
  readonly allCases?: boolean;
  readonly base?: string;
  readonly seed?: number;
  readonly resume?: boolean;
  readonly minutes?: number;
  readonly jobs?: number;
  readonly list?: boolean;
  readonly setup?: string;
  readonly node?: NodeInstallation;
}

const parseMatching =
  (pattern: RegExp, rule: string) =>
  (text: string): number => {
    if (!pattern.test(text)) throw new InvalidArgumentError(`It must be ${rule}.`);
    return Number(text);
  };

function parseNodeDirectory(text: string): NodeInstallation {
  const directory = resolve(text);
  const { status, stdout } = spawnSync(join(directory, 'node'), ['--version'], {
    encoding: 'utf8',
  });
  if (status !== 0) throw new InvalidArgumentError('It must have a program "node" that runs.');
  return { directory, version: stdout.trim() };
}

const program: Command = new Command('verify')
  .description(
    'Runs a test suite. A name is that of a unit, such as raft/log, or of a directory, such as raft.',
  )
  .addArgument(new Argument('<suite>').choices(suiteNames))
  .argument('[names...]', 'the suite "changed" runs these test files too')
  .option('--only <names>', 'runs only these units, separated by commas', (text) => text.split(','))
  .option('--list', 'prints the names of the units, and runs none')
  .option(
    '--jobs <n>',
    `runs this many units at once, and one more while a core is idle (default: one for each core, up to ${defaultJobsMax})`,
    parseMatching(/^[1-9]\d?$/, 'a number from 1 to 99'),
  )
  .option(
    '--minutes <n>',
    'starts no unit after this time',
    parseMatching(/^\d+(\.\d+)?$/, 'a number'),
  )
  .option('--all-cases', 'quick, changed: runs all cases, as CI does')
  .option('--base <revision>', 'changed: compares with this branch (default: origin/main, or main)')
  .option('--setup <program>', 'ci: runs beside npm test, to install what the other units need')
  .option(
    '--node <directory>',
    'ci: runs all but npm test and the demo on the Node.js in this directory',
    parseNodeDirectory,
  )
  .option(
    '--seed <n>',
    'release: the seed (default: a fresh one)',
    parseMatching(/^\d{1,9}$/, 'a number of 1 to 9 digits'),
  )
  .option(
    '--resume',
    'release: skips the units that have passed with the same source files, seed and Node.js',
  )
  .exitOverride(({ exitCode }) => process.exit(exitCode === 0 ? exitCodes.passed : exitCodes.usage))
  .parse();
const [suite, extraNames] = program.processedArgs as [(typeof suiteNames)[number], string[]];
const flags = program.opts<Flags>();
const directory = process.env['RESULTS_DIRECTORY'] ?? join(projectRoot, '.build');
const log = new ResultLog(join(directory, 'results.jsonl'));

/** Keeps the names that match a pattern. A pattern that matches nothing is a typing error. */
function selectNames(names: readonly string[], patterns: readonly string[]): readonly string[] {
  return patterns.flatMap((text) => {
    const pattern = text.replace(/^(dist\/)?test\/|\.test\.[jt]s$/g, '');
    const matches = names.filter((name) => matchesName(pattern, name));
    if (matches.length === 0) program.error(`the suite ${suite} has no unit ${text}; see --list`);
    return matches;
  });
}

function defineChangedSuite(): readonly Unit[] {
  const paths = listChangedPaths(flags.base);
  const named = selectNames(listTestFiles(), extraNames);
  const files = new Set([...selectTestFiles(paths, readModules()), ...named]);
  // A file that the developer has changed or named runs all its tests.
  const isWhole = (file: string): boolean =>
    findTier(file) !== 'quick' || named.includes(file) || paths.includes(`test/${file}.test.ts`);
  if (flags.list !== true)
    console.log(`${paths.length} changed files select ${files.size} test files`);
  return [...files]
    .filter((file) => !needsSystem(file))
    .map((file) =>
      isWhole(file)
        ? suites.defineTests(file)
        : suites.defineQuickTests(file, flags.allCases === true),
    );
}

function defineSuite(seed: number): readonly Unit[] {
  switch (suite) {
    case 'quick':
      return suites.defineQuickSuite(flags.allCases === true);
    case 'changed':
      return defineChangedSuite();
    case 'ci':
      return [suites.npmTest, ...suites.defineCiSuite(flags.node)];
    case 'release':
      return suites.defineReleaseSuite(seed);
  }
}

function chooseConditions(): Conditions {
  const [source, node] = [hashSource(), process.version];
  if (suite !== 'changed' && extraNames.length > 0) program.error('select units with --only');
  if (suite !== 'ci' && flags.node !== undefined) program.error('only the suite ci takes --node');
  if (suite !== 'release') {
    if (flags.resume === true || flags.seed !== undefined)
      program.error('only the release suite takes --resume and --seed');
    return { suite, source, seed: Number(process.env['PROPERTY_SEED'] ?? 1), node };
  }
  if (source === undefined) program.error('the release suite needs a git checkout');
  // Inherited variables must not make a result weaker than another with the same conditions.
  Object.assign(process.env, { CI: 'true', TEST_CASES: '1' });
  delete process.env['SEED'];
  const resumedSeed =
    flags.resume === true ? findFurthestSeed(log.read(), { suite, source, node }) : undefined;
  const seed = flags.seed ?? resumedSeed ?? randomInt(1e9);
  return { suite, source, seed, node };
}

/** Returns the results that a resumed run keeps, and says which it refuses. A unit that has skipped a test runs again. */
function findPassedResults(conditions: Conditions): readonly Result[] {
  const earlier = log.read().filter((result) => result.suite === suite);
  const same = earlier.filter((result) => haveSameConditions(result, conditions));
  const passed = [...indexByUnit(same).values()].filter(
    ({ failed, skipped }) => failed + skipped === 0,
  );
  console.log(`resuming after ${passed.length} passed units`);
  if (same.length < earlier.length)
    console.log(
      `ignoring ${earlier.length - same.length} results of other source files, seeds or versions of Node.js`,
    );
  return passed;
}

/** A unit that has both failed and passed under the same conditions has found something. */
function warnOfFlakyUnits(conditions: Conditions, results: readonly Result[]): void {
  const failures = indexByUnit(
    log.read().filter((one) => one.failed > 0 && haveSameConditions(one, conditions)),
  );
  for (const { unit, failed } of results)
    if (failed === 0 && failures.has(unit))
      console.log(
        `${unit} has passed, but it failed earlier with the same source files and seed: find the cause`,
      );
}

async function runUnits(run: SuiteRun, units: readonly Unit[]): Promise<void> {
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const)
    process.once(signal, () => run.stop(`the run has received ${signal}`, 'SIGTERM'));
  // `npm test` builds the project and has its own queue, so only the setup runs beside it.
  const first = units.filter((unit) => unit === suites.npmTest);
  if (flags.setup !== undefined)
    first.push(suites.defineProgram('setup', ['nice', 'bash', flags.setup]));
  await Promise.all(first.map((unit) => run.run(unit)));
  if (flags.node !== undefined && run.stopReason === undefined)
    await run.run(suites.defineCodeCache(flags.node));
  await run.runAll(units.filter((unit) => unit !== suites.npmTest));
  await run.close();
}

async function main(): Promise<number> {
  const startTime = new Date().toISOString();
  const conditions = chooseConditions();
  const allUnits = defineSuite(conditions.seed);
  const allNames = allUnits.map(({ name }) => name);
  const names = new Set(flags.only === undefined ? allNames : selectNames(allNames, flags.only));
  if (flags.list === true) {
    for (const name of names) console.log(name);
    return exitCodes.passed;
  }
  if (suite === 'release')
    console.log(`source ${conditions.source}, seed ${conditions.seed}, Node.js ${conditions.node}`);
  if (flags.node !== undefined)
    console.log(`Node.js ${flags.node.version}, and ${conditions.node} for npm test and the demo`);
  const kept =
    flags.resume === true
      ? findPassedResults(conditions).filter(({ unit }) => names.has(unit))
      : [];
  const listRemaining = (results: readonly Result[]): readonly Unit[] => {
    const done = indexByUnit(results);
    return allUnits.filter(({ name }) => names.has(name) && !done.has(name));
  };

  const { jobs = Math.min(availableParallelism(), defaultJobsMax), minutes = Infinity } = flags;
  const run = new SuiteRun({ conditions, log, directory, jobs, minutes });
  await runUnits(run, listRemaining(kept));

  const results = [...kept, ...run.results];
  // The ranking of CI shows the files of `npm test`, in place of their sum.
  const nested =
    suite === 'ci' ? log.read().filter((one) => one.suite === 'quick' && one.time > startTime) : [];
  const ranked = [...run.results.filter(({ unit }) => unit !== suites.npmTest.name), ...nested];
  for (const line of formatRanking(ranked, process.uptime())) console.log(line);
  const remaining = listRemaining(results).length;
  const hasFailed = results.some(({ failed }) => failed > 0);
  if (run.stopReason !== undefined) console.log(`stopped, because ${run.stopReason}`);
  if (suite === 'release' && remaining > 0) console.log('continue with --resume');
  if (suite === 'release') warnOfFlakyUnits(conditions, results);
  if (suite === 'release' && remaining === 0 && !hasFailed && names.size === allUnits.length)
    console.log(`all ${names.size} units have passed for source ${conditions.source}`);
  for (const line of formatCounts(results, remaining)) console.log(line);
  if (hasFailed) return exitCodes.failed;
  return remaining > 0 ? exitCodes.incomplete : exitCodes.passed;
}

process.exitCode = await main();
