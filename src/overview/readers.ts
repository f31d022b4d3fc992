/**
 * Read replicas in the overview of a cluster. They add no redundancy, so their problems are only
 * warnings, and the checks of placement and fault tolerance leave them out.
 */
import type { NodeInfo, ShardInfo } from '../../proto/messages.js';
import { findSetting } from './autopilot.js';
import { formatNames } from './format.js';
import type { ClusterOverview, NodeStatus } from './overview.js';
import { findDiskPercent } from './sizes.js';

interface ReaderProblem {
  readonly kind: 'reader_unreachable' | 'reader_disk_low' | 'reader_lagging';
  readonly subject: { readonly kind: 'node'; readonly id: number };
  readonly text: string;
  readonly remedy: string;
}

export function isReadReplica({ role }: NodeInfo): boolean {
  return role === 'reader';
}

/** Returns the overview without the nodes that are read replicas. */
export function withoutReaders(overview: ClusterOverview): ClusterOverview {
  return { ...overview, nodes: overview.nodes.filter(({ node }) => !isReadReplica(node)) };
}

/** Counts the shards that list `node` as a read replica. Returns 0 for a voting node. */
export function countReaderShards(shards: readonly ShardInfo[], node: number): number {
  return shards.filter(({ readerNodes }) => readerNodes?.includes(node)).length;
}

/** Lists at most one problem for each read replica. */
export function listReaderProblems({ topology, nodes }: ClusterOverview): readonly ReaderProblem[] {
  const percentMax = findSetting(topology, 'diskPercentMax') ?? 100;
  return nodes
    .filter(({ node }) => isReadReplica(node))
    .flatMap((reader) => findReaderProblem(reader, percentMax) ?? []);
}

function findReaderProblem(
  { node, reply, error }: NodeStatus,
  percentMax: number,
): ReaderProblem | undefined {
  const { nodeId: id, state } = node;
  const report = (kind: ReaderProblem['kind'], text: string, remedy: string): ReaderProblem => ({
    kind,
    subject: { kind: 'node', id },
    text: `read replica ${id} ${text}`,
    remedy,
  });
  if (reply === undefined || state === 'suspect' || state === 'down')
    return report(
      'reader_unreachable',
      reply === undefined ? error : `is ${state}`,
      `Start the node, or check its network. If it is gone for good, run \`quorate node decommission ${id}\`.`,
    );
  const diskRemedy = 'A read replica holds all shards, so enlarge its disk.';
  if (reply.diskFull)
    return report(
      'reader_disk_low',
      'has a nearly full disk, and receives no more data',
      diskRemedy,
    );
  const { laggingShards = [] } = reply;
  if (laggingShards.length > 0)
    return report(
      'reader_lagging',
      `is too far behind in ${formatNames('shard', laggingShards)}`,
      'Wait until it has caught up. If it does not, check its load, its disk, and its network to the leaders.',
    );
  if ((findDiskPercent(reply) ?? 0) <= percentMax) return undefined;
  return report('reader_disk_low', `uses more than ${percentMax} % of its disk`, diskRemedy);
}
