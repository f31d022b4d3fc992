/**
 * The checks that the metadata leader makes before it lets a replica or a node go.
 *
 * Invariant: a node counts as empty only when no Raft group can need its vote or its copy. The
 * topology cannot tell that, because it drops a replica at once, while the group keeps it until all
 * listed replicas vote. For example, after `add-replica` on node 2 and `remove-replica` on node 1,
 * node 1 holds a vote until node 2 has copied the shard. The functions are pure.
 */
import type { NodeId } from '../../raft/index.js';
import { applyCommand } from '../meta/commands/apply-command.js';
import type { MetaCommand } from '../meta/commands/schema.js';
import {
  findNode,
  metadataGroup,
  type ReplicaRecord,
  type Topology,
} from '../meta/topology/topology.js';
import { nameGroups } from '../overview/overview.js';
import { groupBy } from '../runtime/collections.js';
import { invalid, notAppliedError, type KvError } from '../runtime/errors.js';
import type { ReplicaCensus, ReplicaStatus } from './replica-census.js';

const retryAfterMs = 500;

/** The number of different reasons that one error names. */
const reasonsShownMax = 3;

export interface RemovalGuard {
  /** The nodes that the census must ask. */
  readonly nodes: readonly NodeId[];
  /** Returns KV_MOVING if the command must wait, and KV_INVALID if it needs an operator first. */
  readonly findRefusal: (census: ReplicaCensus) => KvError | undefined;
}

interface ListedGroup {
  readonly id: number;
  readonly replicas: readonly ReplicaRecord[];
}

/**
 * Returns the check that a command needs at this version of the topology. Returns undefined if the
 * command gives up no replica, or if `apply` would reject it anyway.
 */
export function findRemovalGuard(
  topology: Topology,
  command: MetaCommand,
): RemovalGuard | undefined {
  const guard = chooseGuard(topology, command);
  if (guard === undefined) return undefined;
  const { result } = applyCommand(topology, { command });
  return result.kind === 'done' && result.changed ? guard : undefined;
}

/**
 * Returns true if a command that needs no check now could need one after the commands that are ahead of
 * it in the log. It must then be applied only at this version of the topology.
 */
export function mayGiveUpReplicas({ kind }: MetaCommand): boolean {
  return ['removeNode', 'replaceNode', 'removeReplica', 'setMetadata'].includes(kind);
}

function chooseGuard(topology: Topology, command: MetaCommand): RemovalGuard | undefined {
  switch (command.kind) {
    case 'removeNode':
      return guardNode(topology, command.node, command.force ? checkCopyRemains : checkNodeEmpty);
    case 'replaceNode':
      return guardNode(topology, command.node, checkCopyRemains);
    case 'endOperation': {
      const { kind, node } = topology.operations.find(({ id }) => id === command.id) ?? {};
      const endsDrain = command.state === 'done' && kind === 'drainNode' && node !== undefined;
      return endsDrain ? guardNode(topology, node, checkNodeEmpty) : undefined;
    }
    case 'removeReplica':
      return guardGroup(topology, command.shard, (node) => node !== command.node);
    case 'setMetadata':
      return guardGroup(topology, metadataGroup, (node) => command.nodes.includes(node));
    default:
      return undefined;
  }
}

function listGroups({ metadata, shards }: Topology): readonly ListedGroup[] {
  return [{ id: metadataGroup, replicas: metadata }, ...shards];
}

/** A group's real members can be on any node, so all nodes are asked. */
function guardNode(topology: Topology, node: number, check: typeof checkNodeEmpty): RemovalGuard {
  return {
    nodes: topology.nodes.filter(({ state }) => state !== 'removed').map(({ id }) => id),
    findRefusal: (census) => check(topology, census, node),
  };
}

/**
 * Lets a group drop replicas only if one that stays has the data and a vote. Requests and repairs
 * find a group through its listed replicas, so they would otherwise depend on an empty one.
 */
function guardGroup(
  topology: Topology,
  group: number,
  isStaying: (node: NodeId) => boolean,
): RemovalGuard | undefined {
  const listed = listGroups(topology).find(({ id }) => id === group)?.replicas ?? [];
  const staying = listed.filter(({ node }) => isStaying(node));
  if (staying.length === listed.length) return undefined;
  const nodes = staying.map(({ node }) => node);
  const findRefusal = (census: ReplicaCensus): KvError | undefined => {
    const hasVoter = staying.some(({ replica, node }) => {
      const status = census.findReplica(group, node);
      return status?.replicaId === replica && isVoter(status) && !status.restoring;
    });
    if (hasVoter) return undefined;
    const state = nodes.some((node) => census.hasAnswered(node))
      ? 'has copied the data and votes'
      : 'answers';
    return createWaitError(
      `${nameGroups([group])} keeps this replica until one on node ${nodes.join(' or ')} ${state}`,
    );
  };
  return { nodes, findRefusal };
}

// ---- a node that should be empty

function checkNodeEmpty(
  topology: Topology,
  census: ReplicaCensus,
  node: number,
): KvError | undefined {
  const needs = listGroups(topology).flatMap((group) => {
    const reason = describeNeed(topology, census, group, node);
    return reason === undefined ? [] : { group: group.id, reason };
  });
  if (needs.length === 0) return undefined;
  const reasons = Array.from(
    groupBy(needs, ({ reason }) => reason),
    ([reason, some]) => `${nameGroups(some.map(({ group }) => group))} (${reason})`,
  );
  const more = reasons.length > reasonsShownMax ? ', and others' : '';
  return createWaitError(
    `node ${node} is still needed by ${reasons.slice(0, reasonsShownMax).join(', ')}${more}`,
  );
}

/** Returns why the group can need the node, or undefined if it certainly does not. */
function describeNeed(
  topology: Topology,
  census: ReplicaCensus,
  { id, replicas }: ListedGroup,
  node: number,
): string | undefined {
  const leader = findConfirmedLeader(topology, census, id);
  if (leader === undefined) {
    // A node without a replica has no vote to lose, whatever the state of the group.
    const isEmpty =
      census.knowsTopology(node, topology.version) && census.findReplica(id, node) === undefined;
    return isEmpty
      ? undefined
      : 'it may vote until a leader and its quorum confirm that it has left';
  }
  // A learner can be promoted at any moment.
  if (!leader.voters.includes(node) && !leader.learners.includes(node)) return undefined;
  const copying = replicas.filter(({ replica }) => !leader.voterReplicas.includes(replica));
  if (copying.length === 0 || !leader.voters.includes(node)) return 'its replica is leaving';
  const names = copying.map((each) =>
    census.hasAnswered(each.node)
      ? `node ${each.node}`
      : `node ${each.node}, which does not answer,`,
  );
  return `it votes until the copy to ${names.join(' and ')} is complete`;
}

/**
 * Returns the group's leader if its membership is committed, not joint, and certainly the current
 * one. A deposed leader does not know of later changes, but it lacks a majority in its own term. A
 * replica with an older topology does not count, because it could still add the node.
 */
function findConfirmedLeader(
  { version }: Topology,
  census: ReplicaCensus,
  group: number,
): ReplicaStatus | undefined {
  const current = census
    .listReplicas(group)
    .filter(({ node }) => census.knowsTopology(node, version))
    .map(({ status }) => status);
  return current.find(({ role, term, membershipCommitted, voters, voterReplicas }) => {
    if (role !== 'leader' || !membershipCommitted || voterReplicas.length > voters.length)
      return false;
    const following = current.filter(
      (each) => each.term === term && voterReplicas.includes(each.replicaId),
    );
    return 2 * following.length > voters.length;
  });
}

// ---- a node that is given up with its replicas

function checkCopyRemains(
  topology: Topology,
  census: ReplicaCensus,
  node: number,
): KvError | undefined {
  const groups = listGroups(topology)
    .filter(({ id }) => mayHaveCopy(census, id, node))
    .filter((group) => !hasOtherCopy(topology, census, group, node))
    .map(({ id }) => id);
  if (groups.length === 0) return undefined;
  const problem = `node ${node} may have the only complete copy of ${nameGroups(groups)}`;
  const silent = census.silentNodes.filter((each) => each !== node);
  if (silent.length > 0)
    return createWaitError(`${problem}, and node ${silent.join(', ')} has not answered`);
  return invalid(
    `${problem}: keep it running, or start it with its data, until a replica on another node votes`,
  );
}

function mayHaveCopy(census: ReplicaCensus, group: number, node: number): boolean {
  if (census.hasAnswered(node)) return census.findReplica(group, node) !== undefined;
  const newest = census.findMostAdvanced(group);
  // A learner that is still copying knows only the members of long ago.
  return newest === undefined || !isVoter(newest) || newest.voters.includes(node);
}

/**
 * Returns true if another node has a voter with the data. While the leaving node runs an intact voter,
 * only another such voter will do. Otherwise a damaged or disconnected one counts too, because the
 * operator who forces a removal has accepted that the other copies may lag or be lost.
 */
function hasOtherCopy(
  topology: Topology,
  census: ReplicaCensus,
  { id, replicas }: ListedGroup,
  leaving: number,
): boolean {
  const newest = census.findMostAdvanced(id);
  const running = census.listReplicas(id).filter(({ status }) => {
    const votes = status.role === 'leader' || newest?.voterReplicas.includes(status.replicaId);
    return votes === true && !status.restoring;
  });
  const intact = running.filter(({ status }) => !status.quarantine);
  if (intact.some(({ node }) => node === leaving)) return intact.length > 1;
  if (running.some(({ node }) => node !== leaving)) return true;
  return listPossibleVoters(replicas, newest, leaving).some(
    (node) =>
      node !== leaving &&
      findNode(topology, node)?.state !== 'removed' &&
      !census.hasAnswered(node) &&
      !census.silentNodes.some((silent) => silent === node),
  );
}

/** The voters that a learner knows may have left long ago, so the topology must list them too. */
function listPossibleVoters(
  replicas: readonly ReplicaRecord[],
  newest: ReplicaStatus | undefined,
  leaving: number,
): readonly number[] {
  if (newest !== undefined && isVoter(newest)) return newest.voters;
  const listed = replicas.map(({ node }) => node);
  const known = newest?.voters ?? [];
  return known.includes(leaving) ? listed.filter((node) => known.includes(node)) : listed;
}

function isVoter({ replicaId, voterReplicas }: ReplicaStatus): boolean {
  return voterReplicas.includes(replicaId);
}

/** Clients repeat a command after this code, but the forwarding node does not, so the reason arrives. */
function createWaitError(message: string): KvError {
  return notAppliedError('KV_MOVING', message, { retryAfterMs });
}
