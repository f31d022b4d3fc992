/** Runs one command as a whole process, from the setup of its output to its exit. */
import { ExitCode, reportError } from './output.js';
import { runCommand } from './run-command.js';
import { installConsoleEscaping } from './terminal.js';

/** Runs the command in `process.argv`, and then ends the process. */
export async function runProcess(): Promise<void> {
  process.stdout.on('error', (error: NodeJS.ErrnoException) => {
    // A closed pipe (`quorate kv scan | head`) is not an error, but other write failures, such as a
    // full disk, are.
    if (error.code === 'EPIPE') process.exit(ExitCode.ok);
    process.exit(reportError(new Error(`standard output: ${error.message}`)));
  });

  installConsoleEscaping();
  await runCommand();
  // Exit once the output is flushed. A pending connection to an unreachable node would keep the
  // process alive for two minutes.
  process.stdout.write('', () => process.exit());
}
