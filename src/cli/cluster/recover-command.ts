/**
 * Defines `quorate recover`, the forced recovery of Raft groups that have permanently lost their
 * quorum.
 */
import { Command } from 'commander';
import {
  parseInteger,
  parseOutputFormat,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import { runAdvance } from './recover-advance.js';
import type * as recovery from './recovery.js';

type RecoveryModule = typeof recovery;

/** Imported lazily, because `--help` does not need the recovery code. */
const importRecoveryModule = (): Promise<RecoveryModule> => import('./recovery.js');

export function recoverCommand(): Command {
  const recover = new Command('recover');
  withDataDirectoryFlag(recover.command('list'))
    .description('list the replicas of a stopped node; plan reads the JSON output')
    .option('-o, --output <form>', 'output format: table or json', parseOutputFormat, 'table')
    .action(async (...args: Parameters<RecoveryModule['runList']>) =>
      (await importRecoveryModule()).runList(...args),
    );
  recover
    .command('plan <listings...>')
    .description('choose the survivor of each group from the lists of all surviving nodes')
    .option('--force', 'include groups that still have a majority, and overrule it')
    .option('--give-up-unusable', 'include groups whose newest log is in an unusable replica')
    .option('--keep-contradicted', 'overrule the leaders that have contradicted a stopped node')
    .action(async (...args: Parameters<RecoveryModule['runPlan']>) =>
      (await importRecoveryModule()).runPlan(...args),
    );
  withDataDirectoryFlag(recover.command('apply'))
    .description("apply this node's part of a plan")
    .requiredOption('--plan <file>', 'output of recover plan')
    .option('--dry-run', 'show what would be done; change nothing')
    .option('--yes', 'accept the loss of data')
    .action(async (...args: Parameters<RecoveryModule['runApply']>) =>
      (await importRecoveryModule()).runApply(...args),
    );
  withClientFlags(recover.command('advance'))
    .description('raise all revisions of the running cluster, so that no fencing token repeats')
    .option('--within <seconds>', 'how long to wait for slots that are moving', '60')
    .addHelpText(
      'after',
      '\nA recovery raises the revisions itself, and recover apply says if this command is needed too.\nThe exit code is 3 if slots are left.',
    )
    .action((flags: ClientFlags & { readonly within: string }) => {
      const waitMs = 1000 * parseInteger('--within', flags.within, 0, 86_400);
      return withClient(flags, (client) => runAdvance(client, flags, waitMs));
    });
  return recover;
}

function withDataDirectoryFlag(command: Command): Command {
  return command.requiredOption('--data-directory <directory>', 'data directory of a stopped node');
}
