/**
 * Decides what the leader of the metadata group does about nodes and shards: a pure function from known
 * facts to commands. The leader calls it about once a second. Nothing is remembered between two calls, so a
 * new leader continues where the last one stopped.
 *
 * Each command is first tried on a copy of the topology, and omitted if it would be refused or change
 * nothing. So the same facts give no more commands once these are applied.
 *
 * A decision that needs the members of a shard waits until the shard's leader has reported them.
 */
import type { GroupId, NodeId, ReplicaId } from '../../raft/index.js';
import { instanceLabel } from '../config/instance-label.js';
import { applyCommand } from '../meta/apply-command.js';
import type { MetaCommand } from '../meta/commands.js';
import { findRunningDrain } from '../meta/operations.js';
import { placeReplacement } from '../meta/placement.js';
import { formatShardList } from '../meta/shard-reshaping.js';
import {
  getNodeHost,
  metadataGroup,
  findNode,
  listPossibleMembers,
  findRunningReplacement,
  findShard,
  type NodeRecord,
  type OperationRecord,
  type Replacement,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology.js';
import { shouldBalanceInstances, listInstanceMoves } from './instance-spreading.js';
import { nextMetadataNodes, type MetadataFacts } from './metadata-members.js';
import { decideMergesAndSplits } from './shard-reshapes.js';
import {
  isReadyForBalancing,
  planLeaderMoves,
  nextReplicaMove,
  type ReplicaMove,
} from './spreading.js';

/** Tells whether this node has a connection to another one. It counts itself as connected. */
export type ConnectionState =
  | { readonly connected: true }
  /** `sinceMs`: monotonic time since when there is no connection. */
  | { readonly connected: false; readonly sinceMs: number };

/** Members in the latest committed membership, reported by the shard's leader. */
export interface MembershipReport {
  /** All that count in a quorum: in a joint configuration also those about to leave. */
  readonly voters: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
}

export interface ClusterFacts {
  readonly topology: Topology;
  /** Connections by node. Nothing is decided about a node that is missing here. */
  readonly connections: ReadonlyMap<NodeId, ConnectionState>;
  /** Monotonic time. */
  readonly nowMs: number;
  /**
   * Nodes with a member of the metadata group, also those about to leave, according to this leader's own
   * log.
   */
  readonly metadataNodes: readonly NodeId[];
  /** Monotonic time since when this node leads without a stall. Earlier silence does not count (D06). */
  readonly leadingSinceMs: number;
}

export interface DecisionInput extends ClusterFacts {
  /** Reports of the shards whose leaders answered. */
  readonly reports: ReadonlyMap<GroupId, MembershipReport>;
  /** Time for the commands, in milliseconds since 1970. */
  readonly wallMs: number;
}

/** Returns the commands in the order in which they must run. */
export function decide(input: DecisionInput): readonly MetaCommand[] {
  if (input.topology.version === 0) return [];
  const plan = new CommandPlan(input);
  decideNodeStates(plan);
  for (const operation of plan.topology.operations)
    if (operation.state === 'running') decideReplacement(plan, operation);
  startReplacements(plan, 'lost');
  startAdditions(plan);
  startReplacements(plan, 'draining');
  decideMetadata(plan);
  for (const operation of plan.topology.operations)
    if (operation.state === 'running' && operation.kind === 'drainNode')
      decideDrain(plan, operation);
  decideMergesAndSplits(plan);
  decideInstanceBalancing(plan);
  decideBalancing(plan);
  return plan.commands;
}

/** Finds the groups whose reports are needed for a decision: usually none. */
export function listGroupsNeedingReports(facts: ClusterFacts): readonly GroupId[] {
  const isMetadata = desiredMetadataNodes(facts) !== undefined;
  const choices = listInstanceMoves(facts.topology).map(({ shard }) => shard);
  const shards = new Set([...listShardsNeedingReports(facts), ...choices]);
  return [...(isMetadata ? [metadataGroup] : []), ...shards];
}

function listShardsNeedingReports(facts: ClusterFacts): readonly GroupId[] {
  const { topology } = facts;
  const running = runningReplacements(topology);
  const moving = new Set(running.map(({ shard }) => shard));
  if (running.length >= getRepairsMax(topology)) return [...moving];
  const leaving = new Set(
    topology.nodes
      .filter((node) => node.state === 'draining' || isLost(facts, node))
      .map(({ id }) => id),
  );
  const hasUnderReplicatedShard = topology.shards.some(isUnderReplicated);
  const spreading = isReadyForBalancing(topology, Infinity)
    ? nextReplicaMove(topology)?.shard
    : undefined;
  return topology.shards
    .filter((shard) => {
      if (
        shard.id === spreading ||
        moving.has(shard.id) ||
        shard.replicas.some(({ node }) => leaving.has(node))
      )
        return true;
      // Replicas that were added count as repairs until they are voters.
      return (
        hasUnderReplicatedShard &&
        (isUnderReplicated(shard) || !shard.replicas.every((each) => isFounder(shard, each)))
      );
    })
    .map(({ id }) => id);
}

/** The commands so far, and the topology as they will leave it. */
class CommandPlan {
  readonly input: DecisionInput;
  readonly commands: MetaCommand[] = [];
  /** Topology after the commands so far. */
  topology: Topology;

  constructor(input: DecisionInput) {
    this.input = input;
    this.topology = input.topology;
  }

  tryCommand(command: MetaCommand): boolean {
    const { topology, result } = applyCommand(this.topology, { command });
    if (result.kind === 'refused' || !result.changed) return false;
    this.topology = topology;
    this.commands.push(command);
    return true;
  }

  updateOperation(id: number, state: OperationRecord['state'], progress: string): void {
    this.tryCommand({ kind: 'endOperation', id, state, progress, nowMs: this.input.wallMs });
  }

  isConnected(id: NodeId): boolean {
    return this.input.connections.get(id)?.connected === true;
  }

  /** Topology for placing replicas: a node that is not connected counts as suspect. */
  get placementTopology(): Topology {
    const { nodes } = this.topology;
    return {
      ...this.topology,
      nodes: nodes.map((node) =>
        node.state === 'up' && !this.isConnected(node.id) ? { ...node, state: 'suspect' } : node,
      ),
    };
  }

  /** Number of repairs that may start besides the running ones. */
  get repairCapacity(): number {
    const { reports } = this.input;
    const building = this.topology.shards.filter((shard) => {
      const report = reports.get(shard.id);
      if (report === undefined || findRunningReplacement(this.topology, shard.id) !== undefined)
        return false;
      // A node that is away builds no replica. Counting that one would delay its own replacement.
      return shard.replicas.some(
        ({ replica, node }) => !report.voters.includes(replica) && this.isConnected(node),
      );
    });
    const running = runningReplacements(this.topology).length + building.length;
    return getRepairsMax(this.topology) - running;
  }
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

/**
 * Finds a node's new state; undefined: unchanged. A node that is down stays so until it is up, even under a
 * new leader.
 */
function nextNodeState(
  facts: ClusterFacts,
  node: NodeId,
  state: 'up' | 'suspect' | 'down',
): 'up' | 'suspect' | 'down' | undefined {
  const connection = facts.connections.get(node);
  if (connection === undefined) return undefined;
  if (connection.connected) return 'up';
  const { suspectAfterMs = Infinity, downAfterMs = Infinity } = facts.topology.settings;
  const disconnectedMs = disconnectedForMs(facts, node);
  if (disconnectedMs >= downAfterMs) return 'down';
  return disconnectedMs >= suspectAfterMs && state === 'up' ? 'suspect' : undefined;
}

/**
 * Counts the milliseconds without a connection since this node leads; 0 for a connected or unknown node.
 */
function disconnectedForMs(
  { connections, nowMs, leadingSinceMs }: ClusterFacts,
  node: NodeId,
): number {
  const connection = connections.get(node);
  if (connection === undefined || connection.connected) return 0;
  return Math.max(0, nowMs - Math.max(connection.sinceMs, leadingSinceMs));
}

/** Tells whether a node has been down for so long that its replicas are replaced. */
function isLost(facts: ClusterFacts, { id, state }: NodeRecord): boolean {
  const { replaceAfterMs = Infinity } = facts.topology.settings;
  return (
    (state === 'down' || state === 'draining') && disconnectedForMs(facts, id) >= replaceAfterMs
  );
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
  // Until its successor is a voter, the old replica has not begun to leave.
  if (!isVoter && hasOldNodeReturned(plan.topology, operation, replacement)) {
    plan.updateOperation(operation.id, 'cancelled', `node ${replacement.from.node} is up again`);
    return;
  }
  const failure = findReplacementFailure(plan, replacement, report);
  const stage = describeReplacementProgress(replacement, report);
  if (failure !== undefined)
    plan.updateOperation(operation.id, 'failed', `${failure}: the cluster tries another node`);
  else if (stage !== undefined) plan.updateOperation(operation.id, 'running', stage);
}

/**
 * Tells whether the old replica's node has come up since the replacement began. If it was up all the time,
 * an operator or the balancing of nodes has moved the replica, and the replacement continues.
 */
function hasOldNodeReturned(
  topology: Topology,
  { sinceMs }: OperationRecord,
  { from }: Replacement,
): boolean {
  const node = findNode(topology, from.node);
  return node?.state === 'up' && node.stateSinceMs >= sinceMs;
}

/** Names why the replacement cannot succeed; undefined: it still can. */
function findReplacementFailure(
  { input, topology }: CommandPlan,
  { from, to }: Replacement,
  { voters }: MembershipReport,
): string | undefined {
  // A failed replacement puts the old replica back, which is possible only while that still votes.
  if (!voters.includes(from.replica)) return undefined;
  const { downAfterMs = Infinity } = topology.settings;
  if (disconnectedForMs(input, to.node) >= downAfterMs) return `node ${to.node} went down`;
  const isDraining = findNode(topology, to.node)?.state === 'draining';
  return isDraining && !voters.includes(to.replica)
    ? `node ${to.node} is being drained`
    : undefined;
}

/** Describes the progress of a replacement; undefined: the shard has not started it. */
function describeReplacementProgress(
  { from, to }: Replacement,
  { voters, learners }: MembershipReport,
): string | undefined {
  if (voters.includes(to.replica))
    return `replica ${to.replica} is a voter, replica ${from.replica} is leaving`;
  return learners.includes(to.replica) ? `replica ${to.replica} is catching up` : undefined;
}

// ---- new replacements and additions

/** Time from the stop of a host's first instance to that of its last one, with a margin. */
const hostStopMs = 10_000;

type ReplacementReason = 'lost' | 'draining';

interface ReplacementCandidate {
  readonly shard: ShardRecord;
  readonly from: ReplicaRecord;
  /** Number of connected replicas. The lower it is, the more urgent is the repair. */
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
    if (to === undefined) continue;
    // Counted again, as a shard whose old replica no longer votes has counted as a repair before.
    if (plan.tryCommand({ kind: 'replaceReplica', shard: shard.id, from: from.node, to, nowMs }))
      left = plan.repairCapacity;
  }
}

function isLeaving({ input }: CommandPlan, node: NodeRecord, reason: ReplacementReason): boolean {
  const lost = isLost(input, node);
  if (!lost && mayHostBeStopping(input, node)) return false;
  return reason === 'lost' ? lost : node.state === 'draining' && !lost;
}

/** Tells whether an instance has only just gone. The rest of its host may follow, and must get no replica now. */
function mayHostBeStopping(facts: ClusterFacts, { id, labels }: NodeRecord): boolean {
  const isDisconnected = facts.connections.get(id)?.connected === false;
  return instanceLabel in labels && isDisconnected && disconnectedForMs(facts, id) < hostStopMs;
}

function findReplacementCandidate(
  plan: CommandPlan,
  shard: ShardRecord,
  leaving: ReadonlySet<NodeId>,
  reason: ReplacementReason,
): ReplacementCandidate | undefined {
  const from = shard.replicas.find(({ node }) => leaving.has(node));
  const report = plan.input.reports.get(shard.id);
  if (from === undefined || report === undefined) return undefined;
  if (findRunningReplacement(plan.topology, shard.id) !== undefined) return undefined;
  const others = shard.replicas.filter((each) => each !== from);
  if (!others.every(({ replica }) => report.voters.includes(replica))) return undefined;
  // The shard removes unnamed members by itself once all named ones vote. A lost replica that does not vote
  // never will: its replacement was cancelled during the last step, and then its node went away again.
  if (hasUnlistedMembers(shard, report) && report.voters.includes(from.replica)) return undefined;
  const live = others.filter(({ node }) => plan.isConnected(node)).length;
  // During a replacement there is one more voter, and the majority may be larger. So a drain waits until
  // all other replicas are connected, while a repair needs only a majority of them.
  const isSafe = reason === 'draining' ? live === others.length : 2 * live > shard.replicas.length;
  return isSafe ? { shard, from, live } : undefined;
}

/** Adds replicas to shards that have too few because a node was removed by force. */
function startAdditions(plan: CommandPlan): void {
  for (const shard of plan.topology.shards.filter(isUnderReplicated)) {
    const report = plan.input.reports.get(shard.id);
    if (report === undefined || findRunningReplacement(plan.topology, shard.id) !== undefined)
      continue;
    const live = shard.replicas.filter(({ node }) => plan.isConnected(node)).length;
    if (!hasDesiredVoters(shard, report) || 2 * live <= shard.replicas.length) continue;
    if (plan.repairCapacity <= 0) return;
    const node = chooseReplicaNode(plan, shard);
    if (node !== undefined) plan.tryCommand({ kind: 'addReplica', shard: shard.id, node });
  }
}

function chooseReplicaNode(
  plan: CommandPlan,
  shard: ShardRecord,
  leaving?: NodeId,
): NodeId | undefined {
  const { placementTopology } = plan;
  // Checked first, because placement counts all replicas, which is slow for a thousand shards that cannot
  // move.
  if (!hasFreeHost(placementTopology, shard, leaving)) return undefined;
  const wanted = findDrainTarget(plan.topology, shard, leaving);
  // If the wanted node is away briefly, the replica waits for it.
  if (wanted !== undefined)
    return findNode(placementTopology, wanted)?.state === 'up' ? wanted : undefined;
  return placeReplacement(placementTopology, shard.id, leaving);
}

/** Finds the node to which the drain of `leaving` moves this shard's replica; undefined: any node. */
function findDrainTarget(
  topology: Topology,
  shard: ShardRecord,
  leaving?: NodeId,
): NodeId | undefined {
  const to = leaving === undefined ? undefined : findRunningDrain(topology, leaving)?.to;
  const node = to === undefined ? undefined : findNode(topology, to);
  if (node === undefined || (node.state !== 'up' && node.state !== 'suspect')) return undefined;
  const isTaken = listPossibleMembers(topology, shard).some(({ node: id }) => {
    const other = findNode(topology, id);
    return other !== undefined && id !== leaving && getNodeHost(other) === getNodeHost(node);
  });
  return isTaken ? undefined : node.id;
}

/** Tells whether a node is up on a host without another replica of the shard. */
function hasFreeHost(topology: Topology, shard: ShardRecord, leaving?: NodeId): boolean {
  const taken = new Set<string>();
  for (const { node: id } of listPossibleMembers(topology, shard)) {
    const node = findNode(topology, id);
    if (node !== undefined && id !== leaving) taken.add(getNodeHost(node));
  }
  return topology.nodes.some(
    (node) => node.state === 'up' && node.id !== leaving && !taken.has(getNodeHost(node)),
  );
}

// ---- the metadata group

function desiredMetadataNodes(facts: ClusterFacts): readonly NodeId[] | undefined {
  return nextMetadataNodes(buildMetadataFacts(facts, undefined));
}

function buildMetadataFacts(
  facts: ClusterFacts,
  report: MembershipReport | undefined,
): MetadataFacts {
  const { topology, connections } = facts;
  const voters = topology.metadata.filter(({ replica }) => report?.voters.includes(replica));
  return {
    topology,
    isConnected: (node) => connections.get(node)?.connected === true,
    isLeaving: (node) => node.state === 'draining' || isLost(facts, node),
    isVoter: (id) => report === undefined || voters.some(({ node }) => node === id),
  };
}

/**
 * Changes the metadata group one step at a time: all named members vote, except those that leave before
 * they could.
 */
function decideMetadata(plan: CommandPlan): void {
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

// ---- drains

function decideDrain(plan: CommandPlan, { id, node }: OperationRecord): void {
  const { topology } = plan;
  if (node === undefined) return;
  const left = topology.shards.filter((shard) =>
    listPossibleMembers(topology, shard).some((each) => each.node === node),
  );
  const hasMetadata = topology.metadata.some((each) => each.node === node);
  // The group may also be changing because of other nodes, which does not concern this drain.
  const isLeaving = !hasMetadata && plan.input.metadataNodes.includes(node);
  if (left.length === 0 && !hasMetadata && !isLeaving) {
    plan.updateOperation(id, 'done', 'the node has no replicas left: it can be removed');
    return;
  }
  const parts = [
    ...(left.length === 0 ? [] : [describeDrainProgress(plan, node, left)]),
    ...(hasMetadata ? ['its metadata replica waits for a node on another host'] : []),
    ...(isLeaving ? ['its metadata replica is moving'] : []),
  ];
  plan.updateOperation(id, 'running', parts.join('; '));
}

function describeDrainProgress(
  plan: CommandPlan,
  node: NodeId,
  left: readonly ShardRecord[],
): string {
  const moving = left.filter(
    ({ id }) => findRunningReplacement(plan.topology, id)?.from.node === node,
  );
  const shards = formatShardList(left.map(({ id }) => id));
  const start = `replicas left: ${left.length} (${shards}), moving: ${moving.length}`;
  if (moving.length > 0) return start;
  if (getRepairsMax(plan.topology) === 0) return `${start}; paused by the setting repairsMax`;
  const isPlaced = left.some((shard) => hasFreeHost(plan.placementTopology, shard, node));
  return isPlaced ? start : `${start}; no node on another host is up: add one`;
}

// ---- balancing of replicas and leaders

/** Balances the instances of each host, then all leaders. A host that is stopping gets no new move. */
function decideInstanceBalancing(plan: CommandPlan): void {
  if (!shouldBalanceInstances(plan.placementTopology)) return;
  const { wallMs: nowMs } = plan.input;
  for (;;) {
    const moves = listInstanceMoves(plan.topology);
    if (moves.length === 0 && runningReplacements(plan.topology).length === 0)
      plan.tryCommand({ kind: 'setLeaders', leaders: planLeaderMoves(plan.topology) });
    const move = moves.find((each) => each.hasCapacity && isReadyToMove(plan, each));
    if (move === undefined) return;
    const { shard, from, to } = move;
    if (!plan.tryCommand({ kind: 'replaceReplica', shard, from, to, nowMs })) return;
  }
}

/** Balances replicas, then leaders, while there is nothing more urgent to do. */
function decideBalancing(plan: CommandPlan): void {
  const { wallMs: nowMs } = plan.input;
  while (isReadyForBalancing(plan.topology, nowMs)) {
    const move = nextReplicaMove(plan.topology);
    if (move === undefined) {
      plan.tryCommand({ kind: 'setLeaders', leaders: planLeaderMoves(plan.topology) });
      return;
    }
    if (!isReadyToMove(plan, move) || !plan.tryCommand({ kind: 'replaceReplica', ...move, nowMs }))
      return;
  }
}

/**
 * Tells whether all replicas of the shard vote and are connected, and whether the new node is connected.
 */
function isReadyToMove(plan: CommandPlan, { shard: id, to }: ReplicaMove): boolean {
  const shard = findShard(plan.topology, id);
  const report = plan.input.reports.get(id);
  if (shard === undefined || report === undefined || !hasDesiredVoters(shard, report)) return false;
  return [to, ...shard.replicas.map(({ node }) => node)].every((node) => plan.isConnected(node));
}

// ---- facts about shards

/** Tells whether the shard's members are exactly the named ones, and all of them vote. */
function hasDesiredVoters(shard: Pick<ShardRecord, 'replicas'>, report: MembershipReport): boolean {
  return (
    !hasUnlistedMembers(shard, report) &&
    shard.replicas.every(({ replica }) => report.voters.includes(replica))
  );
}

/**
 * Tells whether the shard has a member that the topology does not name: it is leaving, or the report is
 * old.
 */
function hasUnlistedMembers(
  { replicas }: Pick<ShardRecord, 'replicas'>,
  { voters, learners }: MembershipReport,
): boolean {
  const isListed = (id: ReplicaId): boolean => replicas.some(({ replica }) => replica === id);
  return !voters.every(isListed) || !learners.every(isListed);
}

function isUnderReplicated({ replicas, replication }: ShardRecord): boolean {
  return replicas.length < replication;
}

function isFounder({ founders }: ShardRecord, { replica }: ReplicaRecord): boolean {
  return founders.some((founder) => founder.replica === replica);
}

function runningReplacements({ operations }: Topology): readonly Replacement[] {
  return operations.flatMap(({ state, replacement }) =>
    state === 'running' && replacement !== undefined ? [replacement] : [],
  );
}

function getRepairsMax({ settings }: Topology): number {
  return settings['repairsMax'] ?? 0;
}
