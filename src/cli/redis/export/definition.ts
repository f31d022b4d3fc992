/** Defines the options of `quorate redis export`. */
import { Command } from 'commander';
import { withClient, withClientFlags, type ClientFlags } from '../../options.js';
import { UsageError } from '../../output.js';

interface ExportFlags extends ClientFlags {
  readonly valkey?: boolean;
  readonly scan?: boolean;
  /** The location of the backups. */
  readonly from?: string;
  /** The name of a backup. */
  readonly backup?: string;
  readonly at?: string;
  readonly point?: string;
}

export function exportCommand(): Command {
  const command = new Command('export')
    .argument('<file>')
    .description('write a snapshot of all keys, or a backup, to an RDB file');
  return withClientFlags(command)
    .option(
      '--valkey',
      'write expiring hash fields in the format of Valkey 9, and not of Redis 7.4',
    )
    .option('--scan', 'read the keys one by one, and take no snapshot')
    .option(
      '--from <directory>',
      'convert the latest backup or restore point there or in s3://BUCKET/PATH, without a cluster',
    )
    .option('--backup <name>', 'with --from, use this backup')
    .option(
      '--at <time>',
      'with --from, use the newest restore point or consistent backup from before this time, which needs a zone, e.g. 2026-05-04T13:30Z',
    )
    .option('--point <n>', 'with --from, use the restore point with this number')
    .action(runExportCommand);
}

async function runExportCommand(path: string, flags: ExportFlags): Promise<void> {
  const { from: location, backup: name, at, point, scan: scans = false, valkey = false } = flags;
  if (location === undefined && (name ?? at ?? point) !== undefined)
    throw new UsageError('--point, --backup and --at need --from');
  if (location !== undefined && scans)
    throw new UsageError('--scan reads a cluster: leave it out to convert a backup');
  const request = { path, scans, isForValkey: valkey, isJson: flags.output === 'json' };
  // The implementation is imported lazily, so that `--help` stays fast.
  const { runBackupExport, runExport } = await import('../export-command.js');
  if (location === undefined) await withClient(flags, (client) => runExport(client, request));
  else await runBackupExport({ location, name, at, point }, request);
}
