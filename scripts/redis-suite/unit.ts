/** Runs one unit of Redis' tests against a server, in a process of its own. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { createInterface } from 'node:readline';

export interface Unit {
  readonly name: string;
  /** That Redis itself passes in this way. */
  readonly checks: number;
  /** Changes which parts of the file run, by replacing the first occurrence of a text in a copy. No check is changed. */
  readonly edit?: { readonly find: string; readonly replace: string };
}

export interface UnitRun {
  readonly unit: Unit;
  /** Names of checks. */
  readonly passed: readonly string[];
  readonly skipped: readonly string[];
  /** Number of checks, with those that an error of their unit kept from running. */
  readonly failed: number;
  readonly problems: readonly string[];
}

export interface Target {
  /** The folder that has `tests/`. */
  readonly source: string;
  readonly host: string;
  readonly port: number;
  /** More arguments for the tests. */
  readonly choice: readonly string[];
  readonly isVerbose: boolean;
}

/** A check that says nothing for so long ends the unit. */
const silentSecondsMax = 300;
/** Shown of a failed check: its name, and what was expected; for some the second line has only a part of the error. */
const problemLines = 3;

/** What every run leaves out: how Redis stores and replicates, and what only a server of the tests' own can show. */
const common = [
  '--cluster-mode',
  '--durable',
  '--ignore-encoding',
  '--ignore-digest',
  '--no-latency',
  '--tags',
  '-needs:debug -needs:pfdebug -needs:repl -slow',
  '--timeout',
  String(silentSecondsMax),
];

export async function runUnit(unit: Unit, target: Target): Promise<UnitRun> {
  const { source, host, port, choice, isVerbose } = target;
  const server = ['--host', host, '--port', String(port)];
  const name = await prepareFile(unit, source);
  const child = spawn(
    'tclsh',
    ['tests/test_helper.tcl', ...server, ...common, ...choice, '--single', `unit/${name}`],
    // No colours.
    { cwd: source, env: { ...process.env, TERM: 'dumb' }, stdio: ['ignore', 'pipe', 'inherit'] },
  );
  const lines: string[] = [];
  createInterface(child.stdout).on('line', (line) => {
    if (isVerbose) console.log(line);
    lines.push(line);
  });
  await once(child, 'close');
  return judge(unit, lines);
}

/** Returns the name of the file that is to run. */
async function prepareFile({ name, edit }: Unit, source: string): Promise<string> {
  if (edit === undefined) return name;
  const pathOf = (file: string): string => join(source, 'tests/unit', `${file}.tcl`);
  const text = await readFile(pathOf(name), 'latin1');
  if (!text.includes(edit.find)) throw new Error(`${pathOf(name)} does not contain '${edit.find}'`);
  await writeFile(pathOf(`${name}-edited`), text.replace(edit.find, edit.replace), 'latin1');
  return `${name}-edited`;
}

/** What the output of the tests says. */
export function judge(unit: Unit, lines: readonly string[]): UnitRun {
  const passed: string[] = [];
  const skipped: string[] = [];
  const problems: string[] = [];
  for (const [at, line] of lines.entries()) {
    const [, kind, text = ''] = /^\[(ok|skip|err|exception|TIMEOUT)\]: (.*)$/.exec(line) ?? [];
    if (kind === 'ok') passed.push(text.replace(/ \(\d+ ms\)$/, ''));
    else if (kind === 'skip') skipped.push(text);
    else if (kind !== undefined) {
      const more = lines.slice(at + 1, at + problemLines).filter((each) => !each.startsWith('['));
      problems.push([line, ...more].join('\n    '));
    }
  }
  const failed = Math.max(problems.length, unit.checks - passed.length - skipped.length);
  return { unit, passed, skipped, failed, problems };
}
