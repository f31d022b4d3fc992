#!/usr/bin/env node
/** The entry point of the `quorate` binary, which runs servers, administers clusters, and reads and writes keys. */
import { CommanderError, type Command } from 'commander';
import { ExitCode, reportError, type OutputFormat } from './output.js';
import { loadProgramFor } from './program.js';
import { installConsoleEscaping, escapeControls } from './terminal.js';

function throwOnUsageErrors(command: Command): void {
  command.exitOverride().configureOutput({
    writeErr: (text) => process.stderr.write(escapeControls(text)),
  });
  for (const sub of command.commands) throwOnUsageErrors(sub);
}

async function main(): Promise<void> {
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

process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  // A closed pipe (`quorate kv scan | head`) is not an error, but other write failures, such as a
  // full disk, are.
  if (error.code === 'EPIPE') process.exit(ExitCode.ok);
  process.exit(reportError(new Error(`standard output: ${error.message}`)));
});

installConsoleEscaping();
await main();
// Exit once the output is flushed. A pending connection to an unreachable node would keep the
// process alive for two minutes.
process.stdout.write('', () => process.exit());
