/** Defines `quorate backup` and its subcommands. */
import { Command } from 'commander';
import type * as reports from './repository-commands.js';
import type { CreateFlags } from './create-command.js';
import type { RestoreFlags } from './restore-command.js';
import { parseForm, withClientFlags } from '../options.js';

type Reports = typeof reports;

/** Imported lazily, because the backup code loads server modules that `--help` does not need. */
const load = (): Promise<Reports> => import('./repository-commands.js');

export function backupCommand(): Command {
  const backup = new Command('backup').addHelpText(
    'after',
    `
Without a name a command works on the latest backup of the folder. Instead of a folder all take s3://BUCKET/PATH.

Examples:
  quorate backup create /backup                     write a backup of the cluster while it serves
  quorate backup list /backup                       show all backups, the latest one last
  quorate backup verify /backup                     read all of the latest one, and check it
  quorate backup cat /backup --prefix user: | quorate kv load
                                                    write these keys back as they were
  quorate backup restore /backup -e a:7400,b:7400   create a new cluster from the latest one
  quorate backup prune /backup --keep 14            remove all but the last 14`,
  );
  addCreate(backup);
  addRestore(backup);
  addFolderCommands(backup);
  return backup;
}

function addCreate(backup: Command): void {
  withClientFlags(backup.command('create <folder>'))
    .description('write a backup of a cluster while it serves, and check it')
    .option('--since <backup>', 'copy only slots that have changed since this backup, or latest')
    .option('--rate <bytes>', 'limit of what is read in a second, e.g. 20MiB (default: none)')
    .option('--per-shard', 'read each shard at a moment of its own')
    .option(
      '--metrics-file <path>',
      'write its time and size there, for the textfile collector of Prometheus',
    )
    .addHelpText(
      'after',
      `
Writes wait for some milliseconds while all shards are opened at one moment. Run this command near the nodes: the
way to them adds to that time. With --per-shard a backup may have a write, and lack an earlier one to another shard.`,
    )
    .action(async (folder: string, flags: CreateFlags) =>
      (await import('./create-command.js')).create(folder, flags),
    );
}

function addRestore(backup: Command): void {
  withClientFlags(backup.command('restore <folder> [backup]'))
    .description('create a new cluster from a backup')
    .option('--shards <n>', 'number of shards, 1 to 1024', '8')
    .option('--replicas <n>', 'replicas of each shard, 1 to 7, each on a different host', '3')
    .addHelpText(
      'after',
      `
Start the nodes as for quorate cluster init, with a new --cluster-id and empty data directories, and name them with
--endpoints. Repeat the same command if it was interrupted: it continues. Each slot serves when it is complete.
If all nodes have TLS, users need permissions from the start: the first user has all, and its token is printed once.`,
    )
    .action(async (folder: string, name: string | undefined, flags: RestoreFlags) =>
      (await import('./restore-command.js')).restore(folder, name, flags),
    );
}

/** Adds the subcommands that work on a backup repository alone, without a cluster. */
function addFolderCommands(backup: Command): void {
  withForm(backup.command('list <folder>'))
    .description('list the backups of a folder')
    .action(async (...given: Parameters<Reports['list']>) => (await load()).list(...given));
  withForm(backup.command('show <folder> [backup]'))
    .description('show what a backup has, and how to pin keys as they were')
    .action(async (...given: Parameters<Reports['show']>) => (await load()).show(...given));
  backup
    .command('verify <folder> [backup]')
    .description('read all of a backup; exit code 3 if something is missing or damaged')
    .action(async (...given: Parameters<Reports['verify']>) => (await load()).verify(...given));
  backup
    .command('cat <folder> [backup]')
    .description('print keys and values as JSON lines for quorate kv load')
    .option('--prefix <prefix>', 'only keys that begin with it', '')
    .action(async (...given: Parameters<Reports['cat']>) => (await load()).cat(...given));
  backup
    .command('prune <folder>')
    .description('remove old backups, and files that no backup needs')
    .requiredOption('--keep <n>', 'number of backups that stay, 1 to 100000')
    .action(async (...given: Parameters<Reports['prune']>) => (await load()).prune(...given));
}

function withForm(command: Command): Command {
  return command.option('-o, --output <form>', 'output format: table or json', parseForm, 'table');
}
