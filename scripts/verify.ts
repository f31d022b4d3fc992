/**
 * Runs test tiers. `npm test` and `npm run test:TIER` run one tier; `npm run verify` runs all tiers
 * and the simulations. It prints one result line per part (command), and finally `N passed, N
 * failed`.
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Command, InvalidArgumentError } from 'commander';
import { projectRoot } from './project-root.js';
import { runProgram } from './run-program.js';
import { simulations, tiers, type Part, type Stage } from './tiers.js';

/** Number of output lines shown for a failed part. */
const tailLines = 150;
/** Matches the line that reports a test file's duration. */
const fileDurationPattern = /^ *\d+\.\d s {2}\S+$/;
const logDirectory = join(projectRoot, '.build/logs');

const total = { passed: 0, failed: 0, skipped: 0 };

/**
 * Runs one command of a tier. It counts as one test unless it prints its own counts. If `isLive` is
 * true, its output is printed as it arrives.
 */
async function runPart({ name, command, environment }: Part, isLive: boolean): Promise<void> {
  const begunAt = performance.now();
  const show = (text: string): unknown => process.stdout.write(text);
  const { code, output } = await runProgram(command, environment, isLive ? show : undefined);
  mkdirSync(logDirectory, { recursive: true });
  writeFileSync(join(logDirectory, `${name}.log`), output);
  const lines = output.trimEnd().split('\n');
  const last = lines.at(-1) ?? '';
  const [, passed = Number(code === 0), failed = 0, skipped = 0] =
    /^(\d+) passed, (\d+) failed(?:, (\d+) skipped)?/.exec(last) ?? [];
  // A nonzero exit code counts as a failure, even if the part reported none.
  const failures = Math.max(Number(failed), Number(code !== 0));
  total.passed += Number(passed);
  total.failed += failures;
  total.skipped += Number(skipped);
  const told = lines.filter((line) => !fileDurationPattern.test(line));
  if (failures > 0 && !isLive) console.log(told.slice(-tailLines).join('\n'));
  const seconds = Math.round((performance.now() - begunAt) / 1000);
  console.log(`${failures === 0 ? 'ok    ' : 'FAILED'} ${name}, ${seconds} s: ${last}`);
}

const { quick, ...slower } = tiers;
const flattenStages = (stages: readonly Stage[]): readonly Part[] => stages.flat(2);
const allParts = [...flattenStages(Object.values(tiers).flat()), ...simulations];

function parseSelection(names: string): readonly Part[] {
  const byName = new Map<string, readonly Part[]>([
    ...allParts.map((part) => [part.name, [part]] as const),
    ...Object.entries(tiers).map(([name, stages]) => [name, flattenStages(stages)] as const),
  ]);
  return names.split(',').flatMap((name) => {
    const parts = byName.get(name);
    if (parts !== undefined) return parts;
    throw new InvalidArgumentError(`must be some of ${[...byName.keys()].join(',')}.`);
  });
}

const { only } = new Command('verify')
  .description('Runs all test tiers and the simulations.')
  .option('--only <names>', 'tiers or parts, separated by commas', parseSelection)
  .parse()
  .opts<{ only?: readonly Part[] }>();

async function runRow(row: readonly Part[]): Promise<void> {
  for (const part of row) if (only?.includes(part) ?? true) await runPart(part, only !== undefined);
}

async function runStages(stages: readonly Stage[]): Promise<void> {
  for (const rows of stages) await Promise.all(rows.map(runRow));
}

// A full run starts the simulations only after `npm test` has finished, so that the reported
// duration of `npm test` is what a user would see.
await runStages(
  only === undefined ? [[[{ name: 'npm-test', command: ['npm', '--silent', 'test'] }]]] : quick,
);
await Promise.all([runStages(Object.values(slower).flat()), runRow(simulations)]);
if (total.skipped > 0) console.log(`${total.skipped} skipped`);
console.log(`${total.passed} passed, ${total.failed} failed`);
process.exitCode = total.failed === 0 ? 0 : 1;
