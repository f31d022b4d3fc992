/**
 * Reads the leader priorities of a topology. A priority says only where a leader hands its
 * leadership to, and has no part in Raft's elections. The functions are pure.
 */
import { instanceLabel } from '../../config/instance-label.js';
import { defaultPriority } from '../../config/labels.js';
import { findNode, getNodeHost } from './topology.js';
import type { NodeRecord, ShardRecord, Topology } from './topology.js';

/** Returns true if an option or a command has given any node of the cluster a priority. */
export function usesPriorities({ nodes }: Topology): boolean {
  return nodes.some(({ priority, state }) => priority !== undefined && state !== 'removed');
}

export function getPriority(topology: Topology, node: number): number {
  return findNode(topology, node)?.priority ?? defaultPriority;
}

/** Returns the highest priority among a shard's nodes that are up, or 0 if none is up. */
export function getHighestPriority(topology: Topology, { replicas }: ShardRecord): number {
  const up = replicas.filter(({ node }) => findNode(topology, node)?.state === 'up');
  return Math.max(0, ...up.map(({ node }) => getPriority(topology, node)));
}

/**
 * Lists a node together with the other instances of its host (`--instances`). They share one
 * priority, because replicas move freely between them.
 */
export function listNodesSharingPriority(
  { nodes }: Topology,
  node: NodeRecord,
): readonly NodeRecord[] {
  if (!(instanceLabel in node.labels)) return [node];
  const host = getNodeHost(node);
  return nodes.filter(
    (each) =>
      each.state !== 'removed' && instanceLabel in each.labels && getNodeHost(each) === host,
  );
}
