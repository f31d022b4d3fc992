/** `quorate server`: one node, or the instances of a host; the same options as src/main.ts. */
import { Command } from 'commander';

export function serverCommand(): Command {
  return new Command('server')
    .description('run one node, or one for each core (options: quorate server --help)')
    .allowUnknownOption()
    .allowExcessArguments()
    .helpOption(false)
    .action(async (_flags: unknown, command: Command) => {
      // Loaded only here: the other commands need no server code.
      const { runServer } = await import('../main.js');
      await runServer(command.args);
    });
}
