/** `quorate server` passes its arguments unparsed to src/main.ts, which defines the server options. */
import { Command } from 'commander';

export function serverCommand(): Command {
  return new Command('server')
    .description('run one node, or one for each core (options: quorate server --help)')
    .allowUnknownOption()
    .allowExcessArguments()
    .helpOption(false)
    .action(async (_flags: unknown, command: Command) => {
      // Imported lazily, because the other commands need no server code.
      const { runServer } = await import('../main.js');
      await runServer(command.args);
    });
}
