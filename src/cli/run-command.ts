/** Runs one command of `quorate`, and turns its errors into a message and an exit code. */
import { CommanderError, type Command } from 'commander';
import { ExitCode, reportError, type OutputFormat } from './output.js';
import { loadProgramFor } from './program.js';
import { escapeControls } from './terminal.js';

function throwOnUsageErrors(command: Command): void {
  command.exitOverride().configureOutput({
    writeErr: (text) => process.stderr.write(escapeControls(text)),
  });
  for (const sub of command.commands) throwOnUsageErrors(sub);
}

/** Runs the command in `process.argv`, and sets `process.exitCode`. */
export async function runCommand(): Promise<void> {
  let outputFormat: OutputFormat = 'table';
  const program = await loadProgramFor(process.argv.slice(2));
  program.hook('preAction', (_program, action) => {
    const { output } = action.opts<{ output?: OutputFormat }>();
    outputFormat = output ?? 'table';
  });
  throwOnUsageErrors(program);
  try {
    await program.parseAsync();
  } catch (error) {
    // Commander has already printed the usage error or help text.
    if (error instanceof CommanderError)
      process.exitCode = error.exitCode === 0 ? ExitCode.ok : ExitCode.usage;
    else process.exitCode = reportError(error, outputFormat);
  }
  // Docker's HEALTHCHECK allows only the exit codes 0 and 1.
  if (process.argv[2] === 'probe' && process.exitCode) process.exitCode = ExitCode.error;
}
