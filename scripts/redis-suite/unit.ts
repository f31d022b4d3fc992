/** Runs one unit (test file) of Redis' test suite against a server, in a child process. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { freePorts } from '../../src/testing/ports.js';

export interface SuiteUnit {
  readonly name: string;
  /** Number of tests that Redis itself passes in cluster mode. A few more run without it. */
  readonly checks: number;
  /**
   * A text replacement that is applied once to a copy of the test file. It changes which tests run,
   * but not the tests themselves.
   */
  readonly edit?: { readonly find: string; readonly replace: string };
}

export interface SuiteUnitResult {
  readonly unit: SuiteUnit;
  /** Names of the tests that passed. */
  readonly passed: readonly string[];
  readonly skipped: readonly string[];
  /** Number of failed tests, including those that never ran because the unit aborted. */
  readonly failed: number;
  /** The suite's output for each failure. */
  readonly problems: readonly string[];
}

export interface SuiteRunOptions {
  /** The directory that contains `tests/`. */
  readonly source: string;
  readonly host: string;
  readonly port: number;
  /** Test runner arguments that select which tests run (`--only` or `--skipfile`). */
  readonly choice: readonly string[];
  readonly isVerbose: boolean;
  readonly mode: SuiteMode;
}

/**
 * The runner's arguments in each mode. `database` selects database 9 of the plain port. `sharded`
 * stays in its database 0, and the keys lose their hash tag, so that they lie on different shards.
 */
export const argsByMode = { cluster: ['--cluster-mode'], database: [], sharded: ['--singledb'] };
export type SuiteMode = keyof typeof argsByMode;

/**
 * A unit counts as hung if one of its tests takes this long. The limit must not judge speed: one
 * test of SSCAN waits for about 60,000 synced writes in a row, which takes five minutes at 5 ms
 * each.
 */
const inactivityTimeoutSeconds = 1800;
/** Output lines shown per failed test: its name and the expectation, which can take two lines. */
const outputLinesPerFailure = 3;

/**
 * Flags for every run. They exclude tests of Redis' storage and replication, and tests that must
 * start their own server.
 */
const commonArgs = [
  '--durable',
  '--ignore-encoding',
  '--ignore-digest',
  '--no-latency',
  '--tags',
  '-needs:debug -needs:pfdebug -needs:repl -slow',
  '--timeout',
  String(inactivityTimeoutSeconds),
];

export async function runUnit(unit: SuiteUnit, target: SuiteRunOptions): Promise<SuiteUnitResult> {
  const { source, host, port, choice, isVerbose, mode } = target;
  const server = ['--host', host, '--port', String(port), ...argsByMode[mode]];
  // The suite's own server takes one of the 32 ports below this one. Its default would collide
  // with a concurrent run.
  const [freePort = 0] = await freePorts(1);
  server.push('--baseport', String(freePort + 32));
  const name = await prepareUnitFile(unit, target);
  const child = spawn(
    'tclsh',
    ['tests/test_helper.tcl', ...server, ...commonArgs, ...choice, '--single', `unit/${name}`],
    // TERM=dumb disables colours in the output.
    { cwd: source, env: { ...process.env, TERM: 'dumb' }, stdio: ['ignore', 'pipe', 'inherit'] },
  );
  const lines: string[] = [];
  createInterface(child.stdout).on('line', (line) => {
    if (isVerbose) console.log(line);
    lines.push(line);
  });
  await once(child, 'close');
  return parseUnitOutput(unit, lines);
}

/** Writes a copy of the unit with its edits, and returns the name of that file. */
async function prepareUnitFile(
  { name, edit }: SuiteUnit,
  { source, mode }: SuiteRunOptions,
): Promise<string> {
  const pathOf = (file: string): string => join(source, 'tests/unit', `${file}.tcl`);
  let text = await readFile(pathOf(name), 'latin1');
  if (edit !== undefined) {
    if (!text.includes(edit.find))
      throw new Error(`${pathOf(name)} does not contain '${edit.find}'`);
    text = text.replace(edit.find, edit.replace);
  }
  // The replacement keeps the length of a key, which some tests compare.
  if (mode === 'sharded') text = text.replaceAll('{t}', '.t.');
  await writeFile(pathOf(`${name}-${mode}`), text, 'latin1');
  return `${name}-${mode}`;
}

/** Parses the suite's output into a result. */
export function parseUnitOutput(unit: SuiteUnit, lines: readonly string[]): SuiteUnitResult {
  const passed: string[] = [];
  const skipped: string[] = [];
  const problems: string[] = [];
  for (const [at, line] of lines.entries()) {
    const [, kind, text = ''] = /^\[(ok|skip|err|exception|TIMEOUT)\]: (.*)$/.exec(line) ?? [];
    if (kind === 'ok') passed.push(text.replace(/ \(\d+ ms\)$/, ''));
    else if (kind === 'skip') skipped.push(text);
    else if (kind !== undefined) {
      const more = lines
        .slice(at + 1, at + outputLinesPerFailure)
        .filter((each) => !each.startsWith('['));
      problems.push([line, ...more].join('\n    '));
    }
  }
  const failed = Math.max(problems.length, unit.checks - passed.length - skipped.length);
  return { unit, passed, skipped, failed, problems };
}
