/** Checks whether a read replica may join. Some checks run on it, and others on the node that admits it. */
import type { JoinRequest, StatusReply } from '../../proto/messages.js';
import { decodeClusterLevel, featureTable, hasFeature } from '../config/level.js';
import { listVotingNodes } from '../meta/topology/readers.js';
import type { Topology } from '../meta/topology/topology.js';
import { formatBytes } from '../overview/format.js';
import { estimateCopyBytes } from '../overview/sizes.js';
import type { NodeLink } from '../router/forwarding/node-link.js';
import { groupBy, sumBy } from '../runtime/collections.js';
import { invalid, noClusterMessage, unavailableError, type KvError } from '../runtime/errors.js';

const retryAfterMs = 1000;

export type JoinLink = Pick<NodeLink, 'discover' | 'getTopology' | 'join'>;

/**
 * Returns a link whose Join requests ask for the role of a reader. It checks the cluster level
 * first, because a node of an earlier release would ignore the role and add a voter.
 */
export function createReaderLink(link: JoinLink, usableDiskBytes: number): JoinLink {
  return {
    discover: (address) => link.discover(address),
    getTopology: (to) => link.getTopology(to),
    join: async (address, request) => {
      const { version, level } = await link.getTopology({ node: undefined, address });
      if (version === 0) throw unavailableError(noClusterMessage, { retryAfterMs });
      if (!hasFeature(decodeClusterLevel(level), 'readReplicas'))
        throw invalid(
          `--role reader needs cluster level ${featureTable.readReplicas.level}, and this cluster has level ` +
            `${decodeClusterLevel(level)}: install this release on all nodes, then run \`quorate cluster upgrade\``,
        );
      return link.join(address, { ...request, role: 'reader', usableDiskBytes });
    },
  };
}

/** Returns an error if a joining read replica has no room for all shards, or if that is not known yet. */
export async function checkReaderDisk(
  { directoryId, usableDiskBytes }: Pick<JoinRequest, 'directoryId' | 'usableDiskBytes'>,
  topology: Topology,
  fetchStatus: (address: string) => Promise<Pick<StatusReply, 'groups'>>,
): Promise<KvError | undefined> {
  const directory = Buffer.from(directoryId).toString('hex');
  const isRepeated = topology.nodes.some((node) => node.directoryId === directory);
  if (isRepeated || typeof usableDiskBytes !== 'number') return undefined;
  const asked = listVotingNodes(topology).filter(
    ({ state }) => state === 'up' || state === 'draining',
  );
  // One replica of each shard is enough, so a node that does not answer is left out.
  const replies = await Promise.allSettled(asked.map((node) => fetchStatus(node.clientAddress)));
  const replicas = groupBy(
    replies.flatMap((reply) => (reply.status === 'fulfilled' ? reply.value.groups : [])),
    ({ groupId }) => groupId,
  );
  const unknown = topology.shards.find(({ id }) => !replicas.has(id));
  if (unknown !== undefined)
    return unavailableError(`shard ${unknown.id} has not reported its size: start its nodes`, {
      retryAfterMs,
    });
  const neededBytes = sumBy(topology.shards, ({ id }) => estimateCopyBytes(replicas.get(id) ?? []));
  if (neededBytes < usableDiskBytes) return undefined;
  return invalid(
    `a read replica holds all shards, which take ${formatBytes(neededBytes)}, but this node has only ` +
      `${formatBytes(usableDiskBytes)} free above --disk-reserve-mib: give it a larger disk`,
  );
}
