/** Runs the system programs that the suite needs, such as ip, nft, mount and cc. */
import { execFile } from 'node:child_process';
import { accessSync, constants } from 'node:fs';
import { delimiter, join } from 'node:path';

const timeoutMs = 30_000;
const searchDirectories = [...(process.env['PATH'] ?? '').split(delimiter), '/usr/sbin', '/sbin'];

export interface RunOptions {
  /** The text for the program's standard input. */
  readonly input?: string;
  readonly timeoutMs?: number;
  /** The exit codes that count as success. Default: only 0. */
  readonly codes?: readonly number[];
}

/** Runs a program and returns its standard output. Rejects with its standard error if it fails. */
export function runCommand(
  program: string,
  args: readonly string[],
  options: RunOptions = {},
): Promise<string> {
  return new Promise((resolve, reject) => {
    const limits = { timeout: options.timeoutMs ?? timeoutMs, maxBuffer: 2 ** 26 };
    const child = execFile(
      findExecutable(program) ?? program,
      [...args],
      limits,
      (error, out, err) => {
        const code = error === null ? 0 : error.code;
        if (typeof code === 'number' && (options.codes ?? [0]).includes(code)) resolve(out);
        else reject(new Error(`${program} ${args.join(' ')}: ${err.trim() || error?.message}`));
      },
    );
    // Ignore EPIPE: a program that exits without reading its input reports the problem through its
    // exit code.
    child.stdin?.on('error', () => undefined);
    child.stdin?.end(options.input ?? '');
  });
}

/** Returns the path of a program, or undefined if it is not installed. */
export function findExecutable(program: string): string | undefined {
  return searchDirectories.map((folder) => join(folder, program)).find(isExecutable);
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK);
    return true;
  } catch {
    return false;
  }
}

/**
 * Wraps a command so that the kernel kills it when this process dies. Without `setpriv`, the
 * command is unchanged.
 */
export function tieToParentProcess(command: readonly string[]): readonly string[] {
  const setpriv = findExecutable('setpriv');
  return setpriv === undefined ? command : [setpriv, '--pdeathsig', 'KILL', ...command];
}

/**
 * Takes pairs of program and Debian package. Returns a message that names the missing ones, or
 * undefined if all are installed.
 */
export function describeMissingPrograms(
  ...programs: readonly (readonly [string, string])[]
): string | undefined {
  const absent = programs.filter(([program]) => findExecutable(program) === undefined);
  if (absent.length === 0) return undefined;
  return absent.map(([program, pack]) => `no ${program} (Debian package ${pack})`).join(', ');
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Polls until `done` returns true. Returns false if that takes longer than `ms`. */
export async function pollUntil(
  ms: number,
  done: () => boolean | Promise<boolean>,
  pollMs = 50,
): Promise<boolean> {
  const deadline = performance.now() + ms;
  while (!(await done())) {
    if (performance.now() > deadline) return false;
    await sleep(pollMs);
  }
  return true;
}
