/** Defines `quorate backup` and its subcommands. */
import { Command } from 'commander';
import type * as reports from './repository-commands.js';
import type { CreateFlags } from './create-command.js';
import type { RestoreFlags } from './restore-command.js';
import { parseOutputFormat, withClientFlags } from '../options.js';

type RepositoryCommands = typeof reports;

/** Imported lazily, because the backup code loads server modules that `--help` does not need. */
const importRepositoryCommands = (): Promise<RepositoryCommands> =>
  import('./repository-commands.js');

export function backupCommand(): Command {
  const backup = new Command('backup').addHelpText(
    'after',
    `
Without a backup name, a command uses the latest backup. Every command accepts s3://BUCKET/PATH as the directory.

Examples:
  quorate backup create /backup                     back up the running cluster
  quorate backup list /backup                       show all backups, the latest one last
  quorate backup verify /backup                     read and verify the latest backup
  quorate backup cat /backup --prefix user: | quorate kv load
                                                    restore only these keys
  quorate backup restore /backup -e a:7400,b:7400   create a new cluster from the latest one
  quorate backup prune /backup --keep 14            remove all but the last 14`,
  );
  addCreateCommand(backup);
  addRestoreCommand(backup);
  addRepositoryCommands(backup);
  return backup;
}

function addCreateCommand(backup: Command): void {
  withClientFlags(backup.command('create <directory>'))
    .description('back up a running cluster, and verify the backup')
    .option(
      '--since <backup>',
      'incremental backup: copy only what has changed since this backup (a name, or latest)',
    )
    .option('--rate <bytes>', 'maximum bytes read per second, e.g. 20MiB (default: none)')
    .option('--per-shard', 'snapshot each shard independently instead of taking a consistent cut')
    .option('--retry-for <duration>', 'how long to repeat a failed cut, with backoff', '2m')
    .option(
      '--metrics-file <path>',
      'write the timestamp and size of the backup to this file, for the Prometheus textfile collector',
    )
    .addHelpText(
      'after',
      `
Writes pause for a few milliseconds while all shards open a snapshot. Run this command close to the nodes: network
latency adds to the pause. With --per-shard, a backup may contain a write but lack an earlier one to another shard,
and may hold only a part of a transaction.`,
    )
    .action(async (location: string, flags: CreateFlags) =>
      (await import('./create-command.js')).runCreate(location, flags),
    );
}

function addRestoreCommand(backup: Command): void {
  withClientFlags(backup.command('restore <directory> [backup]'))
    .description('create a new cluster from a backup')
    .option('--shards <n>', 'number of shards, 1 to 1024', '8')
    .option('--replicas <n>', 'replicas of each shard, 1 to 7, each on a different host', '3')
    .addHelpText(
      'after',
      `
Start the nodes as for quorate cluster init, with a new --cluster-id and empty data directories, and name them with
--endpoints. Repeat the same command to resume an interrupted restore. Each slot is available once it is complete.
If all nodes have TLS, permissions are enabled from the start: the first user has all of them, and its token is printed once.`,
    )
    .action(async (location: string, name: string | undefined, flags: RestoreFlags) =>
      (await import('./restore-command.js')).runRestore(location, name, flags),
    );
}

/** Adds the subcommands that work on a backup repository alone, without a cluster. */
function addRepositoryCommands(backup: Command): void {
  withOutputFlag(backup.command('list <directory>'))
    .description('list the backups in a directory')
    .action(async (...args: Parameters<RepositoryCommands['runList']>) =>
      (await importRepositoryCommands()).runList(...args),
    );
  withOutputFlag(backup.command('show <directory> [backup]'))
    .description('summarize a backup, and print the commands that recreate its pins')
    .action(async (...args: Parameters<RepositoryCommands['runShow']>) =>
      (await importRepositoryCommands()).runShow(...args),
    );
  backup
    .command('verify <directory> [backup]')
    .description('read and verify a whole backup; exit code 3 if something is missing or damaged')
    .action(async (...args: Parameters<RepositoryCommands['runVerify']>) =>
      (await importRepositoryCommands()).runVerify(...args),
    );
  backup
    .command('cat <directory> [backup]')
    .description('print keys and values as JSON lines for quorate kv load, except leased keys')
    .option('--prefix <prefix>', 'only keys with this prefix', '')
    .action(async (...args: Parameters<RepositoryCommands['runCat']>) =>
      (await importRepositoryCommands()).runCat(...args),
    );
  backup
    .command('prune <directory>')
    .description('remove old backups, and files that no backup needs')
    .requiredOption('--keep <n>', 'number of backups to keep, 1 to 100000')
    .action(async (...args: Parameters<RepositoryCommands['runPrune']>) =>
      (await importRepositoryCommands()).runPrune(...args),
    );
}

function withOutputFlag(command: Command): Command {
  return command.option(
    '-o, --output <form>',
    'output format: table or json',
    parseOutputFormat,
    'table',
  );
}
