/** Runs a program in the project's root directory. */
import { spawn } from 'node:child_process';
import { projectRoot } from './project-root.js';

export interface ProcessResult {
  readonly code: number;
  /** Standard output and standard error, interleaved. */
  readonly output: string;
}

/**
 * Runs a command with `environment` added to this process's environment. Rejects if the executable
 * does not exist.
 */
export function runProgram(
  [program, ...args]: readonly [string, ...string[]],
  environment: Readonly<Record<string, string | undefined>> = {},
  onOutput?: (text: string) => void,
): Promise<ProcessResult> {
  return new Promise((resolve, reject) => {
    const child = spawn(program, args, {
      cwd: projectRoot,
      env: { ...process.env, ...environment },
      stdio: ['ignore', 'pipe', 'pipe'],
    });
    let output = '';
    for (const stream of [child.stdout, child.stderr])
      stream.on('data', (piece: Buffer) => {
        output += piece.toString();
        onOutput?.(piece.toString());
      });
    child.on('error', reject);
    child.on('close', (code) => {
      resolve({ code: code ?? 1, output });
    });
  });
}

/** This many of the last lines of a failed program are shown. */
const failureLinesMax = 150;

/** Returns the end of a failed program's output, without the lines of the units that it has passed. */
export function formatFailure(output: string): string {
  const lines = output.trimEnd().split('\n');
  return lines
    .filter((line) => !/^(ok)? +[\d.]+ s CPU /.test(line))
    .slice(-failureLinesMax)
    .join('\n');
}

/**
 * Reads the counts from a last line of the form `N passed, N failed`. A program without such a line
 * counts as one test. A nonzero exit code is a failure, even if the program reported none.
 */
export function countResults({
  code,
  output,
}: ProcessResult): Record<'passed' | 'failed' | 'skipped', number> {
  const [, passed = Number(code === 0), failed = 0, skipped = 0] =
    /^(\d+) passed, (\d+) failed(?:, (\d+) skipped)?/.exec(
      output.trimEnd().split('\n').at(-1) ?? '',
    ) ?? [];
  return {
    passed: Number(passed),
    failed: Math.max(Number(failed), Number(code !== 0)),
    skipped: Number(skipped),
  };
}
