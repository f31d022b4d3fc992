/**
 * Chooses the nodes that host the metadata group. The group grows to 3 replicas once there are 3
 * hosts, and to 5 once there are 5. It moves off lost and draining nodes, and shrinks from 5 to 3
 * if no replacement is available. The functions are pure.
 */
import type { NodeId } from '../../raft/index.js';
import { findRunningDrain } from '../meta/commands/operations.js';
import {
  getNodeHost,
  findNode,
  type NodeRecord,
  type Topology,
} from '../meta/topology/topology.js';

/**
 * The sizes that the metadata group aims for, largest first. More than five replicas cost more
 * latency than they add safety, and an even size tolerates no more failures than the odd size below
 * it.
 */
const metadataGroupSizes = [5, 3];

/** The cluster state from which the metadata group's next members are chosen. */
export interface MetadataFacts {
  readonly topology: Topology;
  readonly isConnected: (node: NodeId) => boolean;
  /**
   * Returns true if the node is draining, or is down and its replica must move.
   */
  readonly isLeaving: (node: NodeRecord) => boolean;
  /**
   * Returns true if the node's metadata replica is a voter. Among leaving nodes, non-voters are
   * replaced first.
   */
  readonly isVoter: (node: NodeId) => boolean;
}

/**
 * Returns true if the node is down, and the metadata group survives one more failure only without
 * it (D101). Five voters of which two are down survive none, while the other three alone survive
 * one. Such a node leaves at once: the metadata is small, so a node that returns is soon added again.
 */
export function isCostingTolerance(
  { metadata }: Topology,
  { state }: NodeRecord,
  isConnected: MetadataFacts['isConnected'],
): boolean {
  // The state does not tell whether a member is live, because a draining node is never marked down.
  const live = metadata.filter(({ node }) => isConnected(node)).length;
  return state === 'down' && live >= 3 && 2 * (live - 1) <= metadata.length;
}

/**
 * Returns the node list for the next `setMetadata` command, or undefined if no change is needed or
 * possible. Leaving nodes are replaced one at a time. Each replacement temporarily adds a voter, so
 * all remaining members must be connected.
 */
export function nextMetadataNodes(facts: MetadataFacts): readonly NodeId[] | undefined {
  const { topology, isConnected, isLeaving, isVoter } = facts;
  const present = topology.metadata.flatMap(({ node }) => findNode(topology, node) ?? []);
  const remaining = present.filter((node) => !isLeaving(node));
  if (!remaining.every(({ id }) => isConnected(id))) return undefined;
  const leaving = present.filter(isLeaving);
  const nextToLeave = leaving.find(({ id }) => !isVoter(id)) ?? leaving[0];
  const preferred =
    nextToLeave === undefined ? undefined : findRunningDrain(topology, nextToLeave.id)?.to;
  const others = listCandidatesOnNewHosts(facts, remaining, preferred);
  const [substitute] = others;
  const size = metadataGroupSizes.find((each) => each <= remaining.length + others.length) ?? 0;
  if (nextToLeave !== undefined && substitute !== undefined)
    return present.map((node) => (node === nextToLeave ? substitute : node).id);
  if (nextToLeave !== undefined)
    return size === 0 ? undefined : remaining.slice(0, size).map(({ id }) => id);
  const more = others.slice(0, Math.max(0, size - remaining.length));
  return more.length === 0 ? undefined : [...remaining, ...more].map(({ id }) => id);
}

/**
 * Lists one connected node for each host that has no remaining member. The preferred node comes
 * first, followed by the others by descending weight.
 */
function listCandidatesOnNewHosts(
  { topology, isConnected }: MetadataFacts,
  remaining: readonly NodeRecord[],
  preferred: NodeId | undefined,
): readonly NodeRecord[] {
  const taken = new Set(remaining.map(getNodeHost));
  const candidates = topology.nodes
    .filter(({ id, state }) => state === 'up' && isConnected(id))
    .toSorted((a, b) => b.weight - a.weight || a.id - b.id)
    .toSorted((a, b) => Number(b.id === preferred) - Number(a.id === preferred));
  return candidates.filter((node) => {
    const isNew = !taken.has(getNodeHost(node));
    taken.add(getNodeHost(node));
    return isNew;
  });
}
