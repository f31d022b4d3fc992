/**
 * Defines `quorate recover`, the forced recovery of Raft groups that have permanently lost their
 * quorum.
 */
import { Command } from 'commander';
import { parseOutputFormat } from '../options.js';
import type * as recovery from './recovery.js';

type Recovery = typeof recovery;

/** Imported lazily, because `--help` does not need the recovery code. */
const load = (): Promise<Recovery> => import('./recovery.js');

export function recoverCommand(): Command {
  const recover = new Command('recover');
  withDirectory(recover.command('list'))
    .description('list the replicas of a stopped node; plan reads the JSON output')
    .option('-o, --output <form>', 'output format: table or json', parseOutputFormat, 'table')
    .action(async (...args: Parameters<Recovery['runList']>) => (await load()).runList(...args));
  recover
    .command('plan <listings...>')
    .description('choose the survivor of each group from the lists of all surviving nodes')
    .option('--force', 'include groups that still have a majority, and overrule it')
    .option('--give-up-unusable', 'include groups whose newest log is in an unusable replica')
    .action(async (...args: Parameters<Recovery['plan']>) => (await load()).plan(...args));
  withDirectory(recover.command('apply'))
    .description("apply this node's part of a plan")
    .requiredOption('--plan <file>', 'output of recover plan')
    .option('--dry-run', 'show what would be done; change nothing')
    .option('--yes', 'accept the loss of data')
    .action(async (...args: Parameters<Recovery['runApply']>) => (await load()).runApply(...args));
  return recover;
}

function withDirectory(command: Command): Command {
  return command.requiredOption('--data-directory <directory>', 'data directory of a stopped node');
}
