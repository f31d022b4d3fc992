/** Defines the flags of `quorate redis import` that concern `--follow`. */
import type { Command } from 'commander';
import { parseBytes } from '../../options.js';
import { UsageError } from '../../output.js';
import type { FollowMethod } from './follow-command.js';

export interface FollowFlags {
  readonly follow?: boolean;
  /** The most bytes of the replication stream that are buffered on disk. */
  readonly queueSize?: string;
  readonly psyncCommand?: string;
  readonly notifications?: boolean;
  readonly probe?: boolean;
}

const defaultQueueSize = '16GiB';

export function addFollowFlags(command: Command): Command {
  return command
    .option('--follow', 'keep applying the writes of the server, until you press Enter')
    .option(
      '--queue-size <bytes>',
      `with --follow, the limit on writes that wait in TMPDIR (default: ${defaultQueueSize})`,
    )
    .option(
      '--psync-command <name>',
      'with --follow, the name to which the server has renamed PSYNC',
    )
    .option(
      '--notifications',
      'with --follow, scan the server and follow its keyspace notifications, if it forbids PSYNC',
    )
    .option(
      '--probe',
      'with --notifications, test them by writing a temporary key to the server, if it forbids CONFIG GET',
    );
}

/** Returns undefined without `--follow`. Throws UsageError for a flag that would have no effect. */
export function parseFollowMethod(flags: FollowFlags): FollowMethod | undefined {
  const { follow = false, notifications = false, probe = false, queueSize, psyncCommand } = flags;
  if (probe && !notifications) throw new UsageError('--probe needs --notifications');
  if (notifications && !follow) throw new UsageError('--notifications needs --follow');
  for (const [name, value] of [
    ['--queue-size', queueSize],
    ['--psync-command', psyncCommand],
  ]) {
    if (value !== undefined && !follow) throw new UsageError(`${name} needs --follow`);
    if (value !== undefined && notifications)
      throw new UsageError(`${name} concerns replication, which --notifications does not use`);
  }
  if (!follow) return undefined;
  if (notifications) return { kind: 'notifications', mayProbe: probe };
  return {
    kind: 'replication',
    queueBytesMax: parseBytes('--queue-size', queueSize ?? defaultQueueSize),
    psyncCommand: psyncCommand ?? 'PSYNC',
  };
}
