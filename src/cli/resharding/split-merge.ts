/** Implements `quorate shard split`, `merge` and `remove`, which change the number of shards. */
import type { Command } from 'commander';
import type { QuorateClient } from '../../client/index.js';
import {
  submitMetadataChange,
  applyMetadataChange,
  followOperation,
} from '../cluster/metadata-change.js';
import { listSplitWarnings, toSlotSizes } from '../../overview/large-slots.js';
import { followMigrations } from './migration-progress.js';
import {
  parseInteger,
  parseNumber,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';

interface SplitFlags extends ClientFlags {
  /** The number of shards after the split. */
  readonly into: string;
  readonly replicas?: string;
  readonly wait?: boolean;
}

interface MergeFlags extends ClientFlags {
  /** The comma-separated ids of the shards that receive the slots. */
  readonly into: string;
  readonly wait?: boolean;
}

const parseShardId = (text: string): number => parseInteger('shard', text, 1, 0xffff_ffff);

export function addSplitMergeCommands(shard: Command): void {
  withClientFlags(
    shard.command('split <shard>').description('move equal shares of its data to new shards'),
  )
    .option('--into <n>', 'number of shards after the split, including this one, 2 to 64', '2')
    .option('--replicas <n>', 'replicas of each new shard (default: as many as this shard has)')
    .option('--wait', 'show the progress until the slots have moved')
    .action((id: string, flags: SplitFlags) => {
      const command = {
        kind: 'splitShard',
        shard: parseShardId(id),
        into: parseNumber('--into', flags.into),
        ...(flags.replicas === undefined
          ? {}
          : { replication: parseNumber('--replicas', flags.replicas) }),
      };
      return withClient(flags, async (client) => {
        await warnAboutLargeSlots(client, command);
        await submitAndWait(client, flags, command);
      });
    });
  withClientFlags(
    shard
      .command('merge <shard>')
      .description('move all its slots to other shards, then remove it'),
  )
    .requiredOption('--into <shards>', 'shards that get equal shares of the slots, e.g. 2,3')
    .option('--wait', 'show the progress until the shard is removed')
    .action((id: string, flags: MergeFlags) => {
      const into = flags.into
        .split(',')
        .map((text) => parseInteger('--into', text, 1, 0xffff_ffff));
      const command = { kind: 'mergeShard', shard: parseShardId(id), into };
      return withClient(flags, (client) => submitAndWait(client, flags, command));
    });
  withClientFlags(
    shard.command('remove <shard>').description('remove a shard that has no slots'),
  ).action((id: string, flags: ClientFlags) =>
    withClient(flags, (client) =>
      applyMetadataChange(client, flags, { kind: 'removeShard', shard: parseShardId(id) }),
    ),
  );
}

async function warnAboutLargeSlots(
  client: QuorateClient,
  { shard: shardId, into }: { readonly shard: number; readonly into: number },
): Promise<void> {
  const { shards } = await client.topology();
  // Invalid arguments need no warning, because the cluster will reject the split and say why.
  if (into < 2 || !shards.some((each) => each.shardId === shardId)) return;
  const { slots } = await client.shardFigures({ shardId, withSlots: true });
  for (const warning of listSplitWarnings(toSlotSizes(slots), into)) console.error(warning);
}

async function submitAndWait(
  client: QuorateClient,
  flags: ClientFlags & { readonly wait?: boolean },
  command: { readonly kind: string; readonly shard: number },
): Promise<void> {
  const issued = await submitMetadataChange(client, flags, command);
  if (flags.wait !== true) return;
  const { migrations = [] } = issued;
  if (migrations.length > 0) await followMigrations(client, flags, migrations);
  // All slots have moved by now. That completes a split, while a merge also removes its shard.
  await followOperation(
    client,
    flags,
    issued,
    ({ shards }) =>
      command.kind === 'splitShard' || !shards.some(({ shardId }) => shardId === command.shard),
  );
}
