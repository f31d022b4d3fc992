/** Runs the load generator in a child process. */
import { execFile } from 'node:child_process';
import { extname, join } from 'node:path';
import { promisify } from 'node:util';
import type { LoadResult, LoadSpec } from './load-generator.js';

const execFileAsync = promisify(execFile);

export async function generateLoad(spec: LoadSpec): Promise<LoadResult> {
  const program = join(import.meta.dirname, `load-generator${extname(import.meta.filename)}`);
  const { stdout } = await execFileAsync(
    process.execPath,
    [...process.execArgv, program, JSON.stringify(spec)],
    { timeout: (spec.seconds + 60) * 1000 },
  );
  // The load generator produced this JSON, so it needs no validation.
  const result = JSON.parse(stdout) as LoadResult;
  if (result.errors > 0)
    throw new Error(`${result.errors} operations failed: ${result.firstError}`);
  return result;
}
