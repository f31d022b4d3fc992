/**
 * Runs one check (tests or a simulation) in a child process against a mutant workspace, and stops
 * at the first failure.
 */
import { spawn } from 'node:child_process';
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../project-root.js';
import type { Check, SimCheck, TestCheck } from './mutant.js';

/** The result of one check. `caughtBy` names the failure, and is undefined if the check passed. */
export interface CheckResult {
  readonly caughtBy: string | undefined;
  /** Number of seeds that a simulation ran, up to and including the first one that failed. */
  readonly seeds: number | undefined;
  /** Duration of the check. */
  readonly ms: number;
}

/**
 * Timeout for one check, because a mutant may cause an infinite loop. A passing check takes far
 * less time.
 */
const checkTimeoutMs = 180_000;
const testTimeoutMs = 30_000;
const outputLengthMax = 200_000;

interface ProcessResult {
  readonly code: number | null;
  /** The last `outputLengthMax` characters of the process's stdout and stderr. */
  readonly output: string;
  readonly timedOut: boolean;
}

export function runCheck(check: Check, folder: string): Promise<CheckResult> {
  return check.kind === 'sim' ? runSim(check, folder) : runTests(check, folder);
}

export function describeCheck(check: Check): string {
  if (check.kind === 'sim')
    return `simulator, seeds ${check.seedFrom} to ${computeLastSeed(check)}`;
  return check.files.join(', ') + (check.titles === undefined ? '' : ` (${check.titles})`);
}

const computeLastSeed = ({ seedFrom, seeds }: SimCheck): number => seedFrom + seeds - 1;

async function runSim(check: SimCheck, folder: string): Promise<CheckResult> {
  const began = performance.now();
  const range = [
    '--kind',
    'core',
    '--seeds',
    String(check.seeds),
    '--seed-from',
    String(check.seedFrom),
  ];
  const ended = await runNode([join(folder, 'dist/scripts/sim.js'), ...range]);
  const ms = performance.now() - began;
  if (ended.code === 0) return { caughtBy: undefined, seeds: undefined, ms };
  const failed = /^seed (\d+) failed:/m.exec(ended.output)?.[1];
  if (failed === undefined)
    return { caughtBy: describeAbnormalExit('the simulator', ended), seeds: undefined, ms };
  const seeds = Number(failed) - check.seedFrom + 1;
  return { caughtBy: `simulator: seed ${failed}`, seeds, ms };
}

async function runTests(check: TestCheck, folder: string): Promise<CheckResult> {
  const began = performance.now();
  const report = join(folder, 'report.json');
  rmSync(report, { force: true });
  const files = check.files.map((file) => join(folder, 'dist/test', `${file}.test.js`));
  const missing = files.find((file) => !existsSync(file));
  if (missing !== undefined) throw new Error(`there is no ${missing}`);
  const ended = await runNode([
    '--unhandled-rejections=strict',
    join(projectRoot, 'node_modules/mocha/bin/mocha.js'),
    '--no-config',
    '--require',
    join(folder, 'dist/test/support/property-seed.js'),
    '--require',
    join(folder, 'dist/test/support/aws-environment.js'),
    '--exit',
    '--bail',
    '--timeout',
    String(testTimeoutMs),
    '--reporter',
    'json',
    '--reporter-option',
    `output=${report}`,
    ...(check.titles === undefined ? [] : ['--grep', check.titles]),
    ...files,
  ]);
  const ms = performance.now() - began;
  if (ended.code === 0) {
    if (countPasses(report) === 0)
      throw new Error(`no test has a title like ${describeCheck(check)}`);
    return { caughtBy: undefined, seeds: undefined, ms };
  }
  const title = existsSync(report) ? findFirstFailure(report) : undefined;
  const caughtBy = title ?? describeAbnormalExit(check.files.join(', '), ended);
  return { caughtBy, seeds: undefined, ms };
}

interface MochaReport {
  readonly stats: { readonly passes: number };
  readonly failures: readonly { readonly fullTitle: string }[];
}

function readReport(path: string): MochaReport {
  return JSON.parse(readFileSync(path, 'utf8')) as MochaReport;
}

const countPasses = (path: string): number => readReport(path).stats.passes;

function findFirstFailure(path: string): string | undefined {
  return readReport(path).failures[0]?.fullTitle;
}

function describeAbnormalExit(what: string, { code, output, timedOut }: ProcessResult): string {
  if (timedOut) return `${what}: did not end in ${checkTimeoutMs / 1000} s`;
  const reason = output.split('\n').find((line) => /Error|never happened/.test(line));
  return `${what}: ended with exit code ${code}${reason === undefined ? '' : ` (${reason.trim()})`}`;
}

function runNode(args: readonly string[]): Promise<ProcessResult> {
  return new Promise((resolve, reject) => {
    const child = spawn(process.execPath, args, {
      cwd: projectRoot,
      // Whether a check catches its mutant must not depend on the suite. It has the sizes of CI.
      env: {
        ...process.env,
        PROPERTY_SEED: undefined,
        TEST_CASES: undefined,
        FULL_SIZES: undefined,
      },
      stdio: ['ignore', 'pipe', 'pipe'],
    });
    let output = '';
    let timedOut = false;
    const keep = (chunk: Buffer): void => {
      output = (output + chunk.toString()).slice(-outputLengthMax);
    };
    child.stdout.on('data', keep);
    child.stderr.on('data', keep);
    const timer = setTimeout(() => {
      timedOut = true;
      child.kill('SIGKILL');
    }, checkTimeoutMs);
    child.on('error', reject);
    child.on('close', (code) => {
      clearTimeout(timer);
      resolve({ code, output, timedOut });
    });
  });
}
