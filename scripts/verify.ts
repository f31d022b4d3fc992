/**
 * Runs test tiers. `npm test` and `npm run test:TIER` run one tier; `npm run verify` runs all tiers
 * and the simulations. It prints one result line per part (command), and finally `N passed, N
 * failed`.
 */
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Command, InvalidArgumentError } from 'commander';
import { projectRoot } from './project-root.js';
import { rotationPrefix } from './rotation.js';
import { runProgram } from './run-program.js';
import { simulations, tiers, type TierPart, type TierStage } from './tiers.js';

/** Number of output lines shown for a failed part. */
const failureOutputLines = 150;
/** Matches the line that reports a test file's duration. */
const fileDurationPattern = /^ *\d+\.\d s {2}\S+$/;
const logDirectory = join(projectRoot, '.build/logs');

const totalTestCounts = { passed: 0, failed: 0, skipped: 0 };

/**
 * Runs one command of a tier. It counts as one test unless it prints its own counts. If `isLive` is
 * true, its output is printed as it arrives.
 */
async function runPart({ name, command, environment }: TierPart, isLive: boolean): Promise<void> {
  const begunAt = performance.now();
  const logFile = join(logDirectory, `${name}.log`);
  mkdirSync(logDirectory, { recursive: true });
  writeFileSync(logFile, '');
  const { code, output } = await runProgram(command, environment, (text) => {
    appendFileSync(logFile, text);
    if (isLive) process.stdout.write(text);
  });
  const lines = output.trimEnd().split('\n');
  const last = lines.at(-1) ?? '';
  const [, passed = Number(code === 0), failed = 0, skipped = 0] =
    /^(\d+) passed, (\d+) failed(?:, (\d+) skipped)?/.exec(last) ?? [];
  // A nonzero exit code counts as a failure, even if the part reported none.
  const failures = Math.max(Number(failed), Number(code !== 0));
  totalTestCounts.passed += Number(passed);
  totalTestCounts.failed += failures;
  totalTestCounts.skipped += Number(skipped);
  const told = lines.filter((line) => !fileDurationPattern.test(line));
  if (failures > 0 && !isLive) console.log(told.slice(-failureOutputLines).join('\n'));
  if (!isLive)
    for (const line of new Set(lines)) if (line.startsWith(rotationPrefix)) console.log(line);
  const seconds = Math.round((performance.now() - begunAt) / 1000);
  console.log(`${failures === 0 ? 'ok    ' : 'FAILED'} ${name}, ${seconds} s: ${last}`);
}

const { quick, ...slower } = tiers;
const flattenStages = (stages: readonly TierStage[]): readonly TierPart[] => stages.flat(2);
const allParts = [...flattenStages(Object.values(tiers).flat()), ...simulations];

function parseSelection(names: string): readonly TierPart[] {
  const byName = new Map<string, readonly TierPart[]>([
    ...allParts.map((part) => [part.name, [part]] as const),
    ...Object.entries(tiers).map(([name, stages]) => [name, flattenStages(stages)] as const),
  ]);
  return names.split(',').flatMap((name) => {
    const parts = byName.get(name);
    if (parts !== undefined) return parts;
    throw new InvalidArgumentError(`must be some of ${[...byName.keys()].join(',')}.`);
  });
}

const { only, setup } = new Command('verify')
  .description('Runs all test tiers and the simulations.')
  .option('--only <names>', 'tiers or parts, separated by commas', parseSelection)
  .option('--setup <program>', 'runs beside the quick tier, to install what the other tiers need')
  .parse()
  .opts<{ only?: readonly TierPart[]; setup?: string }>();

async function runPartsSequentially(row: readonly TierPart[]): Promise<void> {
  for (const part of row) if (only?.includes(part) ?? true) await runPart(part, only !== undefined);
}

async function runStages(stages: readonly TierStage[]): Promise<void> {
  for (const rows of stages) await Promise.all(rows.map(runPartsSequentially));
}

// A full run starts the simulations only after `npm test` has finished, so that the reported
// duration of `npm test` is what a user would see.
const npmTest: TierPart = {
  name: 'npm-test',
  command: ['npm', '--silent', 'test'],
  environment: { ROTATE: '0' },
};
await Promise.all([
  runStages(only === undefined ? [[[npmTest]]] : quick),
  setup === undefined
    ? undefined
    : runPart({ name: 'setup', command: ['nice', 'bash', setup] }, false),
]);
await Promise.all([runStages(Object.values(slower).flat()), runPartsSequentially(simulations)]);
if (totalTestCounts.skipped > 0) console.log(`${totalTestCounts.skipped} skipped`);
console.log(`${totalTestCounts.passed} passed, ${totalTestCounts.failed} failed`);
process.exitCode = totalTestCounts.failed === 0 ? 0 : 1;
