/** What the tests that run containers have in common. */
import { expect } from 'chai';
import { join } from 'node:path';
import { runProgram } from '../../../scripts/run-program.js';
import { locateImage } from '../../../scripts/system/cache.js';
import { configurePodman, podman } from '../../../scripts/system/podman.js';
import { requireSandbox, workDirectory } from '../../../scripts/system/sandbox.js';
import { execute } from '../../processes/deploy/deploy-files.js';

/** Lets podman run the built image. Its containers and volumes are deleted with the sandbox. */
export function useImage(): void {
  requireSandbox();
  configurePodman(join(workDirectory, 'store'), [locateImage().store]);
}

const logLinesMax = 25;

/** Prints the state and the end of the log of each container. The sandbox deletes both when it ends. */
export async function printContainers(): Promise<void> {
  const listing = await podman('ps', '--all', '--format={{.Names}} {{.Status}}');
  for (const line of listing.split('\n').filter((each) => each !== '')) {
    const [name = ''] = line.split(' ');
    const { output } = await runProgram(['podman', 'logs', `--tail=${logLinesMax}`, name]);
    console.log(`== ${line}\n${output}`);
  }
}

/** Runs a program, and returns its standard output. A failure shows both of its outputs. */
export async function runOrExplain(program: string, args: readonly string[]): Promise<string> {
  try {
    return (await execute(program, args, { maxBuffer: 2 ** 26 })).stdout;
  } catch (error) {
    const { stdout } = error as { readonly stdout: string };
    throw new Error(`${String(error)}${stdout}`, { cause: error });
  }
}

/** Asserts that a stopped container has ended by itself, and was not killed after its grace period. */
export async function expectGracefulExit(container: string): Promise<void> {
  const code = await podman('inspect', '--format={{.State.ExitCode}}', container);
  expect(code.trim(), `the exit code of ${container}`).to.equal('0');
}
