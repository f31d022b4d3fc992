/**
 * Runs one of the suites of `suites.ts`. It prints one line for each part, the most expensive test
 * files, and finally `N passed, N failed`. The output of each part is in .build/logs/, and the cost
 * of each test file in .build/logs/costs/.
 */
import { randomInt } from 'node:crypto';
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { availableParallelism, cpus } from 'node:os';
import { join } from 'node:path';
import { Argument, Command, InvalidArgumentError } from 'commander';
import { costLinePattern, createCostRecord, formatRanking, readCostRecord } from './file-costs.js';
import { projectRoot } from './project-root.js';
import { countResults, runProgram } from './run-program.js';
import {
  defineSuites,
  listParts,
  suiteNames,
  type Part,
  type Suite,
  type SuiteName,
} from './suites.js';

/** Number of output lines shown for a failed part. */
const failureOutputLines = 150;
const logDirectory = join(projectRoot, '.build/logs');

const totalTestCounts = { passed: 0, failed: 0, skipped: 0 };

/**
 * Runs one part. If `isLive` is true, its output is printed as it arrives.
 */
async function runPart({ name, command, environment }: Part, isLive: boolean): Promise<void> {
  const begunAt = performance.now();
  const logFile = join(logDirectory, `${name}.log`);
  mkdirSync(logDirectory, { recursive: true });
  writeFileSync(logFile, '');
  const variables = {
    ...environment,
    ...(allCases && { TEST_CASES: '1' }),
    COST_RECORD: costRecord,
    SUITE_PART: name,
  };
  const { code, output } = await runProgram(command, variables, (text) => {
    appendFileSync(logFile, text);
    if (isLive) process.stdout.write(text);
  });
  const lines = output.trimEnd().split('\n');
  const last = lines.at(-1) ?? '';
  const { passed, failed, skipped } = countResults({ code, output });
  totalTestCounts.passed += passed;
  totalTestCounts.failed += failed;
  totalTestCounts.skipped += skipped;
  const told = lines.filter((line) => !costLinePattern.test(line));
  if (failed > 0 && !isLive) console.log(told.slice(-failureOutputLines).join('\n'));
  const seconds = Math.round((performance.now() - begunAt) / 1000);
  console.log(`${failed === 0 ? 'ok    ' : 'FAILED'} ${name}, ${seconds} s: ${last}`);
}

function parseSeed(text: string): number {
  if (!/^\d{1,9}$/.test(text)) throw new InvalidArgumentError('must have 1 to 9 digits.');
  return Number(text);
}

const program = new Command('verify')
  .description('Runs a test suite.')
  .addArgument(new Argument('<suite>').choices(suiteNames))
  .option('--only <parts>', 'runs only these parts, separated by commas', (text) => text.split(','))
  .option('--all-cases', 'runs the quick suite with all cases, as CI does')
  .option('--seed <n>', 'the seed of the release suite (default: a fresh one)', parseSeed)
  .option('--setup <program>', 'runs beside the first stage, to install what the later ones need')
  .parse();
const suiteName = program.args[0] as SuiteName;
const {
  only,
  allCases = false,
  setup,
  seed = randomInt(1e9),
} = program.opts<{ only?: readonly string[]; allCases?: boolean; setup?: string; seed?: number }>();

const suite = defineSuites(seed)[suiteName];
const partNames = listParts(suite).map(({ name }) => name);
for (const name of only ?? [])
  if (!partNames.includes(name))
    program.error(`the suite ${suiteName} has no part ${name}, but only ${partNames.join(',')}`);
const chosenNames = only ?? partNames;
// When CI calls `npm test`, that run adds its files to the record of CI.
const costRecord =
  process.env['COST_RECORD'] ??
  createCostRecord(join(logDirectory, 'costs', suiteName), new Date());

async function runRow(row: readonly Part[]): Promise<void> {
  for (const part of row)
    if (chosenNames.includes(part.name)) await runPart(part, chosenNames.length === 1);
}

async function runStages(stages: Suite): Promise<void> {
  for (const rows of stages) await Promise.all(rows.map(runRow));
}

if (suiteName === 'release') console.log(`seed ${seed}; repeat this run with --seed ${seed}`);
await Promise.all([
  runStages(suite.slice(0, 1)),
  setup === undefined
    ? undefined
    : runPart({ name: 'setup', command: ['nice', 'bash', setup] }, false),
]);
await runStages(suite.slice(1));
for (const line of formatRanking(readCostRecord(costRecord))) console.log(line);
const minutes = (process.uptime() / 60).toFixed(1);
console.log(
  `${minutes} minutes on ${availableParallelism()} cores of ${cpus()[0]?.model ?? 'an unknown CPU'}`,
);
if (totalTestCounts.skipped > 0) console.log(`${totalTestCounts.skipped} skipped`);
console.log(`${totalTestCounts.passed} passed, ${totalTestCounts.failed} failed`);
process.exitCode = totalTestCounts.failed === 0 ? 0 : 1;
