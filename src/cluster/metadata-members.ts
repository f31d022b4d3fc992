/**
 * On which nodes the metadata group is to be: on 3 as soon as there are nodes of 3 hosts, on 5 with 5,
 * on 3 again when one of 5 is lost and no node takes its place, and not on those that are lost or
 * drained. Pure.
 */
import type { NodeId } from '../../raft/index.js';
import { findRunningDrain } from '../meta/operations.js';
import { getNodeHost, findNode, type NodeRecord, type Topology } from '../meta/topology.js';

/**
 * Beyond five another replica costs more time than it brings safety, and one more than an odd number
 * lets no more of them fail.
 */
const groupSizes = [5, 3];

export interface MetadataFacts {
  readonly topology: Topology;
  readonly isConnected: (node: NodeId) => boolean;
  /** Down for so long, or drained, that its replica is to be elsewhere. */
  readonly isLeaving: (node: NodeRecord) => boolean;
  /** Tells whether the node's replica is a voter. One that leaves before it became a voter goes first. */
  readonly isVoter: (node: NodeId) => boolean;
}

/**
 * The nodes that setMetadata is to name; undefined when the group is where it should be, or nothing can
 * be done about that now. Those that leave are replaced one after the other, because with each there is
 * one voter more for a while. So all those who stay must be there.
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
  const size = groupSizes.find((each) => each <= remaining.length + others.length) ?? 0;
  if (nextToLeave !== undefined && substitute !== undefined)
    return present.map((node) => (node === nextToLeave ? substitute : node).id);
  if (nextToLeave !== undefined)
    return size === 0 ? undefined : remaining.slice(0, size).map(({ id }) => id);
  const more = others.slice(0, Math.max(0, size - remaining.length));
  return more.length === 0 ? undefined : [...remaining, ...more].map(({ id }) => id);
}

/** One node of each host where none of those is: the preferred one first, then those with more weight. */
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
