/**
 * The controller's policy for failure detection, repair, draining and the autopilot. `decide` is a
 * pure function from the observed state to metadata commands, and the metadata leader calls it about
 * once a second. It keeps no state between calls, so a new leader continues where the old one
 * stopped.
 *
 * Each command is first tried on a copy of the topology, and left out if it would be rejected or
 * change nothing. Once the commands are applied, the same observations therefore yield no further
 * commands. For example, a node that has been disconnected for `downAfterMs` yields one
 * `setNodeState`.
 *
 * A decision that depends on a shard's Raft membership waits until the shard's leader has reported
 * it.
 */
import type { GroupId, NodeId } from '../../raft/index.js';
import { instanceLabel } from '../config/instance-label.js';
import type { MetaCommand } from '../meta/commands/schema.js';
import { findRunningDrain } from '../meta/commands/operations.js';
import { placeReplacement } from '../meta/topology/placement.js';
import {
  metadataGroup,
  findNode,
  findRunningReplacement,
  findShard,
  type NodeRecord,
  type OperationRecord,
  type Replacement,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology/topology.js';
import {
  disconnectedForMs,
  isLost,
  nextNodeState,
  type ClusterFacts,
} from './failure-detection.js';
import { decideDrain } from './drain-decisions.js';
import { listInstanceMoves } from './instance-balancing.js';
import { decidePreferredLeaders } from './leaders/preferred-leaders.js';
import { shedsVoters } from '../meta/topology/readers.js';
import { isCostingTolerance, nextMetadataNodes, type MetadataFacts } from './metadata-members.js';
import { decideMergesAndSplits } from './merge-split-decisions.js';
import { getAutopilotMode } from '../meta/topology/settings.js';
import { isDiskFull } from './autopilot/figures.js';
import { planNextAction } from './autopilot/plan.js';
import { decideInstanceBalancing, decideOptionalActions } from './autopilot/start-actions.js';
import {
  CommandPlan,
  getRepairsMax,
  hasDesiredVoters,
  hasUnlistedMembers,
  runningReplacements,
  type DecisionInput,
  type MembershipReport,
} from './command-plan.js';

export type { DecisionInput, MembershipReport };

/**
 * Returns the metadata commands that the cluster needs now, in the order in which they must be
 * applied.
 */
export function decide(input: DecisionInput): readonly MetaCommand[] {
  if (input.topology.version === 0) return [];
  const plan = new CommandPlan(input);
  decideNodeStates(plan);
  for (const operation of plan.topology.operations)
    if (operation.state === 'running') decideReplacement(plan, operation);
  startReplacements(plan, 'lost');
  startReplacements(plan, 'full');
  startReplicaAdditions(plan);
  startReplacements(plan, 'draining');
  decideMetadataMembership(plan);
  for (const operation of plan.topology.operations)
    if (operation.state === 'running' && operation.kind === 'drainNode')
      decideDrain(plan, operation);
  decideMergesAndSplits(plan);
  decideInstanceBalancing(plan);
  decidePreferredLeaders(plan);
  decideOptionalActions(plan);
  return plan.commands;
}

/**
 * Lists the groups whose membership `decide` needs to know. In a stable cluster the list is empty.
 */
export function listGroupsNeedingReports(facts: ClusterFacts): readonly GroupId[] {
  const { topology, figures } = facts;
  const action = planNextAction(topology, figures);
  const changing = action.kind === 'ready' ? action.group : undefined;
  const isAdding = action.kind === 'ready' && action.createChange(0).kind === 'addReplica';
  const groups = new Set([
    ...(desiredMetadataNodes(facts) === undefined ? [] : [metadataGroup]),
    ...listShardsNeedingReports(facts, isAdding),
    ...listInstanceMoves(topology, figures).map(({ shard }) => shard),
  ]);
  // Optional moves stay within the limit on repairs too.
  if (changing !== undefined && runningReplacements(topology).length < getRepairsMax(topology))
    groups.add(changing);
  return [...groups];
}

function listShardsNeedingReports(facts: ClusterFacts, isAdding: boolean): readonly GroupId[] {
  const { topology } = facts;
  const running = runningReplacements(topology);
  const moving = new Set(running.map(({ shard }) => shard));
  if (running.length >= getRepairsMax(topology)) return [...moving];
  const leaving = new Set(
    topology.nodes
      .filter((node) => shedsVoters(node) || isLost(facts, node) || strandsNewReplicas(facts, node))
      .map(({ id }) => id),
  );
  const hasUnderReplicatedShard = isAdding || topology.shards.some(isUnderReplicated);
  return topology.shards
    .filter((shard) => {
      if (moving.has(shard.id) || shard.replicas.some(({ node }) => leaving.has(node))) return true;
      // Added replicas count against the repair limit until they are voters, so their shards must
      // report too.
      return (
        hasUnderReplicatedShard &&
        (isUnderReplicated(shard) ||
          !shard.replicas.every((each) => isFoundingReplica(shard, each)))
      );
    })
    .map(({ id }) => id);
}

// ---- nodes

function decideNodeStates(plan: CommandPlan): void {
  const { input } = plan;
  for (const { id: node, state } of input.topology.nodes) {
    if (state === 'removed' || state === 'draining') continue;
    const next = nextNodeState(input, node, state);
    if (next !== undefined)
      plan.tryCommand({ kind: 'setNodeState', node, state: next, nowMs: input.wallMs });
  }
}

// ---- running replacements

function decideReplacement(plan: CommandPlan, operation: OperationRecord): void {
  const { replacement } = operation;
  if (replacement === undefined) return;
  const report = plan.input.reports.get(replacement.shard);
  const shard = findShard(plan.topology, replacement.shard);
  if (report === undefined || shard === undefined) return;
  const { to } = replacement;
  if (hasDesiredVoters(shard, report)) {
    plan.updateOperation(
      operation.id,
      'done',
      `replica ${to.replica} on node ${to.node} has taken over`,
    );
    return;
  }
  const isVoter = report.voters.includes(to.replica);
  // The replacement can still be cancelled, because the old replica starts to leave only after the
  // new one is a voter.
  if (!isVoter && hasOldNodeReturned(plan.topology, operation, replacement)) {
    plan.updateOperation(operation.id, 'cancelled', `node ${replacement.from.node} is up again`);
    return;
  }
  const failure =
    findReplacementFailure(plan, replacement, report) ??
    (isVoter || !report.voters.includes(replacement.from.replica)
      ? undefined
      : findFullDisk(plan, operation, replacement));
  const stage =
    describeReplacementProgress(replacement, report) ??
    describeDroppedVoter(shard, replacement, report);
  if (failure !== undefined)
    plan.updateOperation(operation.id, 'failed', `${failure}: the cluster tries another node`);
  else if (stage !== undefined) plan.updateOperation(operation.id, 'running', stage);
}

/**
 * Returns true if the old replica's node has come back up since the replacement began. If the node
 * was up all along, an operator or the balancer requested the move, and it continues.
 */
function hasOldNodeReturned(
  topology: Topology,
  { sinceMs }: OperationRecord,
  { from }: Replacement,
): boolean {
  const node = findNode(topology, from.node);
  return node?.state === 'up' && node.stateSinceMs >= sinceMs;
}

/** Returns the reason why a replacement cannot succeed, or undefined if it still can. */
function findReplacementFailure(
  { input, topology }: CommandPlan,
  { from, to }: Replacement,
  { voters }: MembershipReport,
): string | undefined {
  // Failing a replacement rolls back to the old replica, which is possible only while the old
  // replica is still a voter.
  if (!voters.includes(from.replica)) return undefined;
  const { downAfterMs = Infinity } = topology.settings;
  if (disconnectedForMs(input, to.node) >= downAfterMs) return `node ${to.node} went down`;
  const isDraining = findNode(topology, to.node)?.state === 'draining';
  return isDraining && !voters.includes(to.replica)
    ? `node ${to.node} is being drained`
    : undefined;
}

/**
 * Returns a reason to abort an automatic move if its destination's disk is full. That node refuses
 * snapshots, so the move would never end. A move that an operator started keeps waiting instead.
 */
function findFullDisk(
  { input, topology }: CommandPlan,
  { reason }: OperationRecord,
  { from, to }: Replacement,
): string | undefined {
  const isAutomatic = reason !== undefined || findNode(topology, from.node)?.state !== 'up';
  const isFull = isDiskFull(input.figures, to.node);
  return isAutomatic && isFull ? `the disk of node ${to.node} is nearly full` : undefined;
}

/**
 * Describes the progress of a replacement, or returns undefined if the shard has not started it
 * yet.
 */
function describeReplacementProgress(
  { from, to }: Replacement,
  { voters, learners }: MembershipReport,
): string | undefined {
  if (voters.includes(to.replica))
    return `replica ${to.replica} is a voter, replica ${from.replica} is leaving`;
  return learners.includes(to.replica) ? `replica ${to.replica} is catching up` : undefined;
}

/**
 * A replacement that is cancelled in its last step can leave a shard with one voter that is not listed.
 * A move to that voter's node never starts, because a node has only one replica of a shard.
 */
function describeDroppedVoter(
  { replicas }: ShardRecord,
  { from, to }: Replacement,
  { voters }: MembershipReport,
): string | undefined {
  if ([from, ...replicas].some(({ replica }) => voters.includes(replica))) return undefined;
  return `replica ${to.replica} waits to be added: if node ${to.node} has the only voter, cancel this operation`;
}

// ---- new replacements and additions

/**
 * An upper estimate of the time that a host needs to stop all its instances (server processes),
 * measured from the moment the first one stops.
 */
const hostShutdownMsMax = 10_000;

/**
 * The reason why a replica must be replaced. `full` applies only to a new replica, which cannot
 * catch up because its disk is full.
 */
type ReplacementReason = 'lost' | 'full' | 'draining';

interface ReplacementCandidate {
  readonly shard: ShardRecord;
  /** The replica to be replaced. */
  readonly from: ReplicaRecord;
  /**
   * The number of the shard's other replicas that are connected. Shards with the fewest are
   * repaired first.
   */
  readonly live: number;
}

function startReplacements(plan: CommandPlan, reason: ReplacementReason): void {
  let left = plan.repairCapacity;
  if (left <= 0) return;
  const leaving = new Set(
    plan.topology.nodes.filter((node) => isLeaving(plan, node, reason)).map(({ id }) => id),
  );
  if (leaving.size === 0) return;
  const candidates = plan.topology.shards
    .map((shard) => findReplacementCandidate(plan, shard, leaving, reason))
    .filter((candidate) => candidate !== undefined)
    .toSorted((a, b) => a.live - b.live);
  const { wallMs: nowMs } = plan.input;
  for (const { shard, from } of candidates) {
    if (left <= 0) return;
    const to = chooseReplicaNode(plan, shard, from.node);
    if (to === undefined || awaitsMeasurement(plan, to)) continue;
    // Recompute the capacity instead of decrementing it, because a shard whose old replica is not a
    // voter already counted against the repair limit.
    if (plan.tryCommand({ kind: 'replaceReplica', shard: shard.id, from: from.node, to, nowMs }))
      left = plan.repairCapacity;
  }
}

function strandsNewReplicas({ topology, figures }: ClusterFacts, { id }: NodeRecord): boolean {
  return isDiskFull(figures, id) && getAutopilotMode(topology.settings) === 'on';
}

function isLeaving({ input }: CommandPlan, node: NodeRecord, reason: ReplacementReason): boolean {
  if (reason === 'full') return strandsNewReplicas(input, node);
  const lost = isLost(input, node);
  if (!lost && mayHostBeStopping(input, node)) return false;
  return reason === 'lost' ? lost : shedsVoters(node) && !lost;
}

/**
 * Returns true if an instance disconnected only moments ago. The other instances on its host may be
 * about to stop too, so no replica should move to them yet.
 */
function mayHostBeStopping(facts: ClusterFacts, { id, labels }: NodeRecord): boolean {
  const isDisconnected = facts.connections.get(id)?.connected === false;
  return (
    instanceLabel in labels && isDisconnected && disconnectedForMs(facts, id) < hostShutdownMsMax
  );
}

function findReplacementCandidate(
  plan: CommandPlan,
  shard: ShardRecord,
  leaving: ReadonlySet<NodeId>,
  reason: ReplacementReason,
): ReplacementCandidate | undefined {
  const report = plan.input.reports.get(shard.id);
  const from = shard.replicas.find(
    ({ node, replica }) =>
      leaving.has(node) && (reason !== 'full' || report?.voters.includes(replica) === false),
  );
  if (from === undefined || report === undefined) return undefined;
  if (findRunningReplacement(plan.topology, shard.id) !== undefined) return undefined;
  const others = shard.replicas.filter((each) => each !== from);
  if (!others.every(({ replica }) => report.voters.includes(replica))) return undefined;
  // Wait while the shard removes Raft members that the topology does not list. The shard does so
  // only once all listed replicas are voters, so do not wait if the lost replica is not a voter: it
  // never will be. That happens if its replacement was cancelled in the last step, and then its
  // node failed again.
  if (hasUnlistedMembers(shard, report) && report.voters.includes(from.replica)) return undefined;
  const live = others.filter(({ node }) => plan.isConnected(node)).length;
  // A replacement temporarily adds a voter, which can enlarge the quorum. A drain therefore
  // requires all other replicas to be connected, while an urgent repair requires only a majority.
  const voters = others.length + Number(report.voters.includes(from.replica));
  const isSafe = reason === 'draining' ? live === others.length : 2 * live > voters;
  return isSafe ? { shard, from, live } : undefined;
}

/** Adds replicas to shards that are under-replicated because a node was removed by force. */
function startReplicaAdditions(plan: CommandPlan): void {
  for (const shard of plan.topology.shards.filter(isUnderReplicated)) {
    const report = plan.input.reports.get(shard.id);
    if (report === undefined || findRunningReplacement(plan.topology, shard.id) !== undefined)
      continue;
    const live = shard.replicas.filter(({ node }) => plan.isConnected(node)).length;
    if (!hasDesiredVoters(shard, report) || 2 * live <= shard.replicas.length) continue;
    if (plan.repairCapacity <= 0) return;
    const node = chooseReplicaNode(plan, shard);
    if (node !== undefined && !awaitsMeasurement(plan, node))
      plan.tryCommand({ kind: 'addReplica', shard: shard.id, node });
  }
}

function awaitsMeasurement({ input }: CommandPlan, node: NodeId): boolean {
  return input.askedNodes?.has(node) === false;
}

function chooseReplicaNode(
  plan: CommandPlan,
  shard: ShardRecord,
  leaving?: NodeId,
): NodeId | undefined {
  const { topology, placement } = plan;
  const to = leaving === undefined ? undefined : findRunningDrain(topology, leaving)?.to;
  const wanted = to === undefined ? undefined : findNode(topology, to);
  if (wanted?.state === 'up' || wanted?.state === 'suspect') {
    // If the drain's destination is briefly unavailable, wait for it instead of choosing another node.
    if (wanted.state === 'suspect' || !plan.isConnected(wanted.id)) return undefined;
    if (placement.rank(wanted.id, placement.describeReplica(shard, leaving)) < Infinity)
      return wanted.id;
  }
  return placeReplacement(topology, shard.id, leaving, placement);
}

// ---- the metadata group

/** Returns the next members of the metadata group, or undefined if no change is needed or possible. */
export function desiredMetadataNodes(facts: ClusterFacts): readonly NodeId[] | undefined {
  return nextMetadataNodes(buildMetadataFacts(facts, undefined));
}

function buildMetadataFacts(
  facts: ClusterFacts,
  report: MembershipReport | undefined,
): MetadataFacts {
  const { topology, connections, figures } = facts;
  const voters = topology.metadata.filter(({ replica }) => report?.voters.includes(replica));
  const isConnected = (node: NodeId): boolean => connections.get(node)?.connected === true;
  return {
    topology,
    figures,
    isConnected,
    isLeaving: (node) =>
      node.state === 'draining' ||
      isLost(facts, node) ||
      isCostingTolerance(topology, node, isConnected),
    isVoter: (id) => report === undefined || voters.some(({ node }) => node === id),
  };
}

/**
 * Changes the metadata group's membership one step at a time. The next step waits until every
 * listed member is a voter, unless the pending members are on nodes that are leaving.
 */
function decideMetadataMembership(plan: CommandPlan): void {
  const { input, topology } = plan;
  const report = input.reports.get(metadataGroup);
  if (report === undefined || getRepairsMax(topology) === 0) return;
  const facts = buildMetadataFacts({ ...input, topology }, report);
  const pending = topology.nodes.filter(
    ({ id }) => topology.metadata.some(({ node }) => node === id) && !facts.isVoter(id),
  );
  const mayMove =
    pending.length > 0
      ? pending.every(facts.isLeaving)
      : !hasUnlistedMembers({ replicas: topology.metadata }, report);
  const nodes = mayMove ? nextMetadataNodes(facts) : undefined;
  if (nodes !== undefined) plan.tryCommand({ kind: 'setMetadata', nodes });
}

// ---- shard predicates

function isUnderReplicated({ replicas, replication }: ShardRecord): boolean {
  return replicas.length < replication;
}

function isFoundingReplica({ founders }: ShardRecord, { replica }: ReplicaRecord): boolean {
  return founders.some((founder) => founder.replica === replica);
}
