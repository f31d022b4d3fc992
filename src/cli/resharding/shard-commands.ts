/**
 * Defines `quorate shard`, whose subcommands inspect and manage shards, their replicas and their
 * leaders.
 */
import { Command } from 'commander';
import {
  requireShard,
  formatShardSlots,
  fetchClusterOverview,
} from '../cluster/cluster-overview.js';
import type { GroupOverview, ClusterOverview } from '../../overview/overview.js';
import { formatGroupRow, formatReplicaRole } from '../cluster/cluster-status.js';
import { applyMetadataChange, applyWhenSafe } from '../cluster/metadata-change.js';
import {
  parseInteger,
  parseNumber,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import { ExitCode, formatCount, printJson, printTable } from '../output.js';
import { addRepairCommand } from './shard-repair.js';
import { addSplitMergeCommands } from './split-merge.js';
import { transferLeadership } from './transfer-leader.js';

interface NodeFlags extends ClientFlags {
  readonly node: string;
}

interface TransferFlags extends ClientFlags {
  /** The id of the node that should become the leader. */
  readonly to?: string;
}

interface CreateFlags extends ClientFlags {
  readonly replicas: string;
}

const idMax = 0xffff_ffff;
const parseShardId = (text: string): number => parseInteger('shard', text, 1, idMax);
const parseNodeId = (name: string, text: string): number => parseInteger(name, text, 1, idMax);

export function shardCommand(): Command {
  const shard = new Command('shard').addHelpText(
    'after',
    `
Examples:
  quorate shard show 3                          its replicas, leader and lag
  quorate shard transfer-leader 3 --to 2        prefer node 2 as its leader
  quorate shard add-replica 3 --node 5          add a replica; remove-replica removes one
  quorate shard split 3 --wait                  move half of its slots to a new shard
  quorate shard merge 3 --into 1,2 --wait       move its slots to others, then remove it`,
  );
  addListAndShowCommands(shard);
  addTransferLeaderCommand(shard);
  addCreateAndReplicaCommands(shard);
  addSplitMergeCommands(shard);
  addRepairCommand(shard);
  return shard;
}

function addListAndShowCommands(shard: Command): void {
  withClientFlags(
    shard.command('list').description('list all shards: slots, leader, replicas, keys'),
  ).action((flags: ClientFlags) =>
    withClient(flags, async (client) => {
      const overview = await fetchClusterOverview(client);
      const groups = overview.groups.slice(1);
      if (groups.some(({ problem }) => problem !== '')) process.exitCode = ExitCode.unhealthy;
      if (flags.output === 'json')
        printJson(groups.map((group) => formatShardJson(overview, group)));
      else
        printTable(
          ['shard', 'slots', 'leader', 'nodes', 'replicas', 'lag', 'keys'],
          groups.map((group) => [
            String(group.id),
            ...formatGroupRow(group, formatShardSlots(overview.topology, group.id)).slice(1),
          ]),
        );
    }),
  );
  withClientFlags(
    shard.command('show <shard>').description('show the slots and replicas of a shard'),
  ).action((id: string, flags: ClientFlags) =>
    withClient(flags, async (client) => {
      showShard(await fetchClusterOverview(client), parseShardId(id), flags.output);
    }),
  );
}

function showShard(overview: ClusterOverview, id: number, outputFormat: string): void {
  requireShard(overview, id);
  const group = overview.groups.find((each) => each.id === id);
  if (group === undefined) return;
  if (group.problem !== '') process.exitCode = ExitCode.unhealthy;
  if (outputFormat === 'json') {
    printJson(formatShardJson(overview, group));
    return;
  }
  const slots = formatShardSlots(overview.topology, id);
  console.log(`shard ${id}, slots ${slots === '' ? 'none' : slots}\n`);
  const nodes = [
    ...new Set([...group.nodes, ...group.leavingNodes, ...group.replicas.keys()]),
  ].sort((a, b) => a - b);
  printTable(
    ['node', 'replica', 'role', 'term', 'last', 'commit', 'applied', 'keys'],
    nodes.map((node) => formatReplicaRow(group, node)),
  );
  console.log(group.problem === '' ? '\nall replicas are complete' : `\n! ${group.problem}`);
}

function formatReplicaRow(group: GroupOverview, node: number): string[] {
  const status = group.replicas.get(node);
  if (status === undefined) return [String(node), '', 'missing, or no answer', '', '', '', '', ''];
  const { term, lastIndex, commitIndex, appliedIndex, keys } = status;
  return [
    String(node),
    String(status.replicaId),
    formatReplicaRole(group, node, status),
    String(term),
    ...[lastIndex, commitIndex, appliedIndex].map(String),
    formatCount(keys),
  ];
}

function formatShardJson({ topology }: ClusterOverview, group: GroupOverview): object {
  return {
    id: group.id,
    slots: topology.slots.filter(({ shardId }) => shardId === group.id),
    leader: group.leader?.node ?? null,
    nodes: group.nodes,
    leaving: group.leavingNodes,
    present: group.availableNodes,
    replication: group.replication,
    problem: group.problem,
    replicas: [...group.replicas].map(([node, status]) => ({ node, status })),
  };
}

function addTransferLeaderCommand(shard: Command): void {
  withClientFlags(
    shard
      .command('transfer-leader <shard>')
      .description('make another replica the leader, and prefer it from then on'),
  )
    .option('--to <node>', 'new leader (default: most up-to-date replica)')
    .addHelpText('after', '\nLeadership returns to that node whenever it can lead.')
    .action((id: string, flags: TransferFlags) =>
      withClient(flags, async (client) => {
        const shardId = parseShardId(id);
        const to = flags.to === undefined ? undefined : parseNodeId('--to', flags.to);
        const leader = await transferLeadership(client, shardId, to);
        if (flags.output === 'json') printJson({ shard: shardId, leader });
        else console.log(`ok, node ${leader} leads shard ${shardId}`);
      }),
    );
}

function addCreateAndReplicaCommands(shard: Command): void {
  withClientFlags(
    shard.command('create').description('add a shard, empty until slots are migrated to it'),
  )
    .requiredOption('--replicas <n>', 'number of replicas, 1 to 7, each on a different host')
    .action((flags: CreateFlags) =>
      withClient(flags, async (client) => {
        const replication = parseNumber('--replicas', flags.replicas);
        await applyMetadataChange(client, flags, { kind: 'createShard', replication });
      }),
    );
  for (const [name, kind, description] of [
    ['add-replica', 'addReplica', 'add a replica on a node that has none of this shard'],
    [
      'remove-replica',
      'removeReplica',
      'remove the replica on a node, as soon as another one votes',
    ],
  ] as const)
    withClientFlags(shard.command(`${name} <shard>`).description(description))
      .requiredOption('--node <id>', 'node id')
      .action((id: string, flags: NodeFlags) =>
        withClient(flags, async (client) => {
          await applyWhenSafe(client, flags, {
            kind,
            shard: parseShardId(id),
            node: parseNodeId('--node', flags.node),
          });
        }),
      );
}
