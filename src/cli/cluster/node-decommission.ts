/**
 * Defines `quorate node decommission`, which drains nodes, waits until they are empty, and removes
 * them. All its state is in the topology, so an interrupted command continues when it is repeated.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Command } from 'commander';
import type { NodeInfo, TopologyReply } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { parseAddress } from '../../config/address.js';
import { metadataGroupId, type ClusterOverview } from '../../overview/overview.js';
import { isReadReplica } from '../../overview/readers.js';
import { getHost } from '../../overview/failure-domains.js';
import { withClient, withClientFlags, type ClientFlags } from '../options.js';
import { printJson, Unhealthy } from '../output.js';
import { fetchClusterOverview, requireNode } from './cluster-overview.js';
import { describeWait } from './metadata-change.js';

const pollIntervalMs = 500;
/** The metadata group shrinks by itself, but not below this size. A smaller one needs only one host. */
const metadataReplicasMin = 3;

export function registerDecommissionCommand(node: Command): void {
  withClientFlags(
    node
      .command('decommission <nodes...>')
      .description('drain nodes, wait until they are empty, and remove them'),
  )
    .addHelpText(
      'after',
      `
Name a node by its id, its address or its host, and keep it running until the command ends. Then stop it
and delete its data directory. Exit code 3, without any change, if a shard or the metadata group would
lose redundancy. After an interruption, repeat the command, or keep a node with: quorate node undrain ID`,
    )
    .action((names: string[], flags: ClientFlags) =>
      withClient(flags, (client) => decommission(client, names, flags)),
    );
}

async function decommission(
  client: QuorateClient,
  names: readonly string[],
  { output }: ClientFlags,
): Promise<void> {
  const overview = await fetchClusterOverview(client);
  const named = new Set(names.flatMap((name) => findNamedNodes(overview.topology, name)));
  const ids = [...named].map(({ nodeId }) => nodeId);
  const leaving = [...named].filter(({ state }) => state !== 'removed').map(({ nodeId }) => nodeId);
  const obstacle = findDecommissionObstacle(overview, leaving);
  if (obstacle !== undefined)
    throw new Unhealthy(`cannot decommission node ${leaving.join(', ')}: ${obstacle}`);
  // All drains start before any wait, so that no replica moves to a node that is leaving too.
  let version = 0;
  for (const node of leaving) ({ version } = await client.changeCluster({ kind: 'drain', node }));
  const shown = new Map<number, string>();
  for (let left = ids; left.length > 0;) {
    const topology = await client.topology();
    // The node that answers may not have seen the drains yet.
    for (const id of topology.version < version ? [] : left) {
      const progress = await removeIfDrained(client, topology, id);
      // A node that was removed earlier, perhaps by force, may still have the only copy of a shard.
      const condition = leaving.includes(id) ? '' : ' once `quorate cluster check` passes';
      const line = `node ${id}: ${progress ?? `removed: stop it and delete its data directory${condition}`}`;
      if (output === 'table' && line !== shown.get(id)) console.log(line);
      shown.set(id, line);
      if (progress === undefined) left = left.filter((each) => each !== id);
    }
    if (left.length > 0) await sleep(pollIntervalMs);
  }
  if (output === 'json') printJson({ removed: ids });
}

/** Removes a node whose drain has ended. Returns what it waits for if that is not possible yet. */
export async function removeIfDrained(
  client: QuorateClient,
  topology: TopologyReply,
  id: number,
): Promise<string | undefined> {
  const { state, peerAddress } = requireNode({ topology }, id);
  // The operator must not stop the process at this address, if it is a member under a new id.
  const successor = topology.nodes.find(
    (node) => node.nodeId !== id && node.state !== 'removed' && node.peerAddress === peerAddress,
  )?.nodeId;
  if (successor !== undefined)
    throw new Unhealthy(
      `node ${id} is removed, but node ${successor} has taken its address and may have replicas: ` +
        `before you stop it, run quorate node decommission ${successor}`,
    );
  if (state === 'removed') return undefined;
  if (state !== 'draining')
    throw new Unhealthy(`node ${id} was undrained meanwhile, and stays in the cluster`);
  const drain = topology.operations.find(
    (each) => each.kind === 'drainNode' && each.state === 'running' && each.node === id,
  );
  if (drain !== undefined) return drain.progress || 'draining';
  return client
    .changeCluster({ kind: 'removeNode', node: id, force: false })
    .then(() => undefined, describeWait);
}

/**
 * Finds the nodes with this id, address or host. A removed node counts only if no member matches,
 * because its successor has the same address.
 */
export function findNamedNodes(topology: TopologyReply, name: string): readonly NodeInfo[] {
  if (/^\d+$/.test(name)) return [requireNode({ topology }, Number(name))];
  const matching = topology.nodes.filter(({ clientAddress, peerAddress }) =>
    [clientAddress, peerAddress].some((each) => each === name || parseAddress(each)?.host === name),
  );
  if (matching.length === 0)
    throw new Error(`no node has the id, address or host '${name}': see quorate node list`);
  const members = matching.filter(({ state }) => state !== 'removed');
  return members.length > 0 ? members : matching.slice(-1);
}

/** Returns the reason why the drains of these nodes could not finish, with its remedy. */
export function findDecommissionObstacle(
  { nodes, groups }: Pick<ClusterOverview, 'nodes' | 'groups'>,
  leaving: readonly number[],
): string | undefined {
  const answering = nodes.filter(({ reply }) => reply !== undefined).map(({ node }) => node);
  const hosts = new Set(
    answering
      .filter((node) => !isReadReplica(node))
      .filter(({ nodeId, state }) => state !== 'draining' && !leaving.includes(nodeId))
      .map(getHost),
  );
  for (const { id, name, nodes: members, replication } of groups) {
    if (!members.some((node) => leaving.includes(node))) continue;
    const isMetadata = id === metadataGroupId;
    const group = isMetadata ? 'the metadata group' : name;
    const silent = members.filter((node) => !answering.some(({ nodeId }) => nodeId === node));
    if (2 * silent.length >= members.length)
      return (
        `${group} has no quorum, because node ${silent.join(', ')} does not answer: start the ` +
        'missing nodes, or use `quorate recover` if their disks are lost'
      );
    const awaited = silent.find((node) => !leaving.includes(node));
    if (awaited !== undefined)
      return (
        `${group} also has a replica on node ${awaited}, which does not answer: start or replace ` +
        'that node first, or decommission it too'
      );
    const metadataHosts = replication < metadataReplicasMin ? 1 : metadataReplicasMin;
    const needed = isMetadata ? metadataHosts : replication;
    if (hosts.size < needed)
      return (
        `${group} needs ${needed} hosts for its replicas, and ${hosts.size} would remain: add a node on ` +
        `another host first${isMetadata ? '' : ', or give up a replica with `quorate shard remove-replica`'}`
      );
  }
  return undefined;
}
