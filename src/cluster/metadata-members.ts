/**
 * Chooses the nodes that host the metadata group. The group grows to 3 replicas once there are 3
 * hosts, and to 5 once there are 5, unless only 3 would survive the loss of a zone. It moves off lost
 * and draining nodes, and shrinks from 5 to 3 if no replacement is available. An only member moves
 * in two steps, because one member must stay in each. The functions are pure.
 */
import type { NodeId } from '../../raft/index.js';
import { findRunningDrain } from '../meta/commands/operations.js';
import { Placement, type SpaceFigures } from '../meta/topology/placement.js';
import {
  findNode,
  listPossibleMembers,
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
  readonly figures?: SpaceFigures | undefined;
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
 * it. Five voters of which two are down survive none, while the other three alone survive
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
  const isOnlyMember = present.length === 1;
  const choice = new MemberChoice(
    facts,
    (isOnlyMember ? present : remaining).map(({ id }) => id),
  );
  const substitute = choice.findSubstitute(preferred);
  if (nextToLeave !== undefined && substitute !== undefined) {
    if (!isOnlyMember) return present.map((node) => (node === nextToLeave ? substitute : node.id));
    // A group of two needs both nodes, so it is formed only for the last seconds of the drain.
    return hasShards(topology, nextToLeave.id) ? undefined : [nextToLeave.id, substitute];
  }
  const size = choice.chooseSize();
  if (nextToLeave !== undefined) {
    if (size > 0) return choice.shrink(size);
    // Two voters survive no more failures than one. But the second copy is given up only when
    // nothing else keeps its node in the cluster.
    const isPair = present.length === 2 && remaining.length === 1;
    return isPair && !hasShards(topology, nextToLeave.id)
      ? remaining.map(({ id }) => id)
      : undefined;
  }
  const grown = choice.grow(size);
  return grown.length > remaining.length ? grown : undefined;
}

function hasShards(topology: Topology, id: NodeId): boolean {
  return topology.shards.some((shard) =>
    listPossibleMembers(topology, shard).some(({ node }) => node === id),
  );
}

/**
 * Returns members that are better spread over the zones, or undefined if there are none. It replaces
 * one member, or else shrinks the group if that lets it survive the loss of a zone.
 */
export function spreadMetadataOverZones(
  topology: Topology,
  figures: SpaceFigures,
): readonly NodeId[] | undefined {
  const members = topology.metadata.map(({ node }) => node);
  if (members.some((id) => findNode(topology, id)?.state !== 'up')) return undefined;
  const choice = new MemberChoice({ topology, figures, isConnected: () => true }, members);
  const replaced = choice.replaceCrowdedMember();
  if (replaced !== undefined || choice.placement.survivesZoneLoss(members)) return replaced;
  const fewer = choice.shrink(choice.chooseSize());
  return choice.placement.survivesZoneLoss(fewer) ? fewer : undefined;
}

/** Chooses members by the placement rules. Among equally ranked nodes, the highest weight wins. */
class MemberChoice {
  private readonly members: readonly NodeId[];
  /** The connected nodes outside the group whose disks have room, highest weight first. */
  private readonly candidates: readonly NodeId[];
  /** The placement ignores disks, so that a full disk does not push an existing member out. */
  readonly placement: Placement;

  constructor(
    { topology, figures, isConnected }: Pick<MetadataFacts, 'topology' | 'figures' | 'isConnected'>,
    members: readonly NodeId[],
  ) {
    const withDisks = Placement.fromTopology({ ...topology, shards: [] }, figures);
    this.placement = Placement.fromTopology({ ...topology, shards: [] });
    this.members = members;
    this.candidates = topology.nodes
      .toSorted((a, b) => b.weight - a.weight || a.id - b.id)
      .map(({ id }) => id)
      .filter((id) => !members.includes(id) && isConnected(id))
      .filter((id) => withDisks.rank(id, { others: [], bytes: 0 }) < Infinity);
  }

  /**
   * Returns the number of members that the group should have. That is the largest possible size
   * that survives the loss of a zone, or else the largest possible size. Returns 0 if there are too
   * few hosts for any.
   */
  chooseSize(): number {
    const [sizeMax = 0] = metadataGroupSizes;
    const possible = metadataGroupSizes.filter((size) => size <= this.grow(sizeMax).length);
    const best = this.extend([], [...this.members, ...this.candidates], sizeMax);
    return (
      possible.find((size) => this.placement.survivesZoneLoss(best.slice(0, size))) ??
      possible[0] ??
      0
    );
  }

  grow(size: number): readonly NodeId[] {
    return this.extend(this.members, this.candidates, size);
  }

  /**
   * Chooses `size` of the current members to keep. The placement picks at most one on each host, so
   * other members fill the list if some share a host.
   */
  shrink(size: number): readonly NodeId[] {
    return [...new Set([...this.extend([], this.members, size), ...this.members])].slice(0, size);
  }

  findSubstitute(preferred: NodeId | undefined): NodeId | undefined {
    const { members, candidates } = this;
    return (
      this.findBest(
        members,
        candidates.filter((id) => id === preferred),
      ) ?? this.findBest(members, candidates)
    );
  }

  replaceCrowdedMember(): readonly NodeId[] | undefined {
    const { members, candidates, placement } = this;
    for (const from of members.toReversed()) {
      const others = members.filter((id) => id !== from);
      const to = this.findBest(others, candidates);
      if (
        to !== undefined &&
        placement.countInZone(to, others) < placement.countInZone(from, others)
      )
        return [...others, to];
    }
    return undefined;
  }

  private extend(
    nodes: readonly NodeId[],
    pool: readonly NodeId[],
    size: number,
  ): readonly NodeId[] {
    const next = nodes.length < size ? this.findBest(nodes, pool) : undefined;
    return next === undefined ? nodes : this.extend([...nodes, next], pool, size);
  }

  private findBest(others: readonly NodeId[], pool: readonly NodeId[]): NodeId | undefined {
    const ranks = pool.map((id) => this.placement.rank(id, { others, bytes: 0 }));
    const best = Math.min(...ranks);
    return best === Infinity ? undefined : pool[ranks.indexOf(best)];
  }
}
