/**
 * Finds the repairs and drains that only an operator can unblock, and reports one warning for
 * each cause. For example: 'the repair of shards 1 and 4 waits for 12.0 MiB more free disk space on
 * node 4'. The functions are pure.
 */
import type { AutopilotProblem } from '../../proto/messages.js';
import { Placement, type Refusal } from '../meta/topology/placement.js';
import {
  findRunningReplacement,
  metadataGroup,
  type NodeRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology/topology.js';
import { nameGroups } from '../overview/overview.js';
import { shedsVoters } from '../meta/topology/readers.js';
import { desiredMetadataNodes } from './decisions.js';
import { isLost, type ClusterFacts } from './failure-detection.js';
import { describeRefusal, findZeroLimit, type Blocker } from './waits.js';

/** A group that needs a new replica. */
interface Need {
  readonly task: 'repair' | 'drain' | 'copy';
  readonly group: number;
  /** The disk space that the replica needs. It is 0 for a running copy, which the placement already counts. */
  readonly bytes: number;
  readonly refusal: Refusal | undefined;
}

export function listBlockedRepairs(facts: ClusterFacts): AutopilotProblem[] {
  const placement = Placement.fromTopology(assumeNodesReturn(facts), facts.figures);
  // Neither a host nor disk space helps a shard without a quorum, which cannot change its members.
  const stuck = new Set(listShardsWithoutQuorum(facts));
  const canProceed = ({ group }: Need): boolean => !stuck.has(group);
  const unplaced = listUnplacedReplicas(facts, placement).filter(canProceed);
  const copies = listCopies(facts, placement).filter(canProceed);
  const limit = findZeroLimit(facts.topology, 'repairsMax');
  const paused = (['repair', 'drain'] as const).flatMap((task) => {
    const groups = unplaced.filter((need) => need.task === task).map(({ group }) => group);
    return limit === undefined || groups.length === 0 ? [] : toProblem(task, groups, limit);
  });
  return [...paused, ...reportRefusals([...unplaced, ...copies])];
}

/** Lists the ids of the shards that have no majority of their replicas on connected nodes. */
function listShardsWithoutQuorum({ topology, connections }: ClusterFacts): number[] {
  return topology.shards.flatMap(({ id, replicas }) => {
    const live = replicas.filter(({ node }) => connections.get(node)?.connected === true);
    return 2 * live.length > replicas.length ? [] : id;
  });
}

/** Returns a topology in which nodes that are unreachable, but not yet lost, count as up. */
function assumeNodesReturn(facts: ClusterFacts): Topology {
  const mayReturn = (node: NodeRecord): boolean =>
    node.state === 'suspect' || (node.state === 'down' && !isLost(facts, node));
  const nodes = facts.topology.nodes.map((node): NodeRecord =>
    mayReturn(node) ? { ...node, state: 'up' } : node,
  );
  return { ...facts.topology, nodes };
}

/** Lists the groups that lack a replica, or have one on a lost or draining node. */
function listUnplacedReplicas(facts: ClusterFacts, placement: Placement): Need[] {
  const { topology } = facts;
  const leaving = topology.nodes.filter((node) => shedsVoters(node) || isLost(facts, node));
  const states = new Map(leaving.map(({ id, state }) => [id, state]));
  const groups: readonly Pick<ShardRecord, 'id' | 'replicas' | 'replication'>[] = [
    { id: metadataGroup, replicas: topology.metadata, replication: topology.metadata.length },
    ...topology.shards,
  ];
  return groups.flatMap(({ id, replicas, replication }): Need[] => {
    const from = replicas.find(({ node }) => states.has(node))?.node;
    if (from === undefined && replicas.length >= replication) return [];
    if (findRunningReplacement(topology, id) !== undefined) return [];
    const replica = placement.describeReplica({ id, replicas }, from);
    // The metadata group can also shrink, for which it needs no node.
    const canChange = id === metadataGroup && desiredMetadataNodes(facts) !== undefined;
    const refusal = canChange ? undefined : placement.findRefusal(replica, 'required');
    const task = from !== undefined && states.get(from) === 'draining' ? 'drain' : 'repair';
    return [{ task, group: id, bytes: replica.bytes, refusal }];
  });
}

/** Lists the replicas that have a node, but not yet all their data. */
function listCopies({ topology, figures }: ClusterFacts, placement: Placement): Need[] {
  return topology.shards.flatMap(({ id, replicas }) =>
    replicas.flatMap(({ node }): Need[] => {
      const presentBytes = figures?.nodes.get(node)?.replicaBytes.get(id) ?? 0;
      if (presentBytes >= (figures?.shards.get(id)?.diskBytes ?? 0)) return [];
      return [{ task: 'copy', group: id, bytes: 0, refusal: placement.findOverflow(node) }];
    }),
  );
}

/** Combines the needs that have the same task and cause, and adds up the space that they lack. */
function reportRefusals(needs: readonly Need[]): AutopilotProblem[] {
  const causes = new Map<string, { task: Need['task']; groups: number[]; refusal: Refusal }>();
  for (const { task, group, bytes, refusal } of needs) {
    if (refusal === undefined) continue;
    const key = `${task} ${refusal.kind === 'space' ? refusal.node : ''}`;
    const known = causes.get(key);
    if (known === undefined) causes.set(key, { task, groups: [group], refusal });
    else known.groups.push(group);
    if (known?.refusal.kind === 'space')
      known.refusal = { ...known.refusal, missingBytes: known.refusal.missingBytes + bytes };
  }
  return Array.from(causes.values(), ({ task, groups, refusal }) =>
    toProblem(task, groups, describeRefusal(refusal)),
  );
}

function toProblem(
  task: Need['task'],
  groups: number[],
  { waitingFor, remedy }: Blocker,
): AutopilotProblem {
  const text = `the ${task} of ${nameGroups(groups)} waits for ${waitingFor}`;
  return { kind: 'repair_blocked', subject: 0, text, remedy, groups };
}
