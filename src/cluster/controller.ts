/**
 * The cluster controller, a reconciliation loop that is active only on the leader of the metadata
 * group. Once a second it observes node connections and shard memberships, and proposes the
 * commands that `decide` returns. For example, it marks an unreachable node as down and later
 * replaces its replicas. The controller discards its observations when the node loses leadership.
 * Only the downtime of nodes that are already marked as down is counted on every node.
 */
import { isDeepStrictEqual } from 'node:util';
import type { AutopilotStatus } from '../../proto/messages.js';
import { groupId, type GroupId, type NodeId } from '../../raft/index.js';
import { KvError, messageOf, type ErrorCode } from '../runtime/errors.js';
import { findRunningMergeOrSplit } from '../meta/commands/operations.js';
import type { MetaCommand } from '../meta/commands/schema.js';
import type { Topology } from '../meta/topology/topology.js';
import type { Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';
import { PeriodicTask } from '../runtime/tasks.js';
import { withTimeout } from '../runtime/waits.js';
import type { ClusterFigures } from './autopilot/figures.js';
import { Sampler, type FigureSource } from './autopilot/sampler.js';
import { listBlockedRepairs } from './blocked-repairs.js';
import type { ClusterView } from './cluster-view.js';
import {
  decide,
  listGroupsNeedingReports,
  type DecisionInput,
  type MembershipReport,
} from './decisions.js';
import { DowntimeCounter, type ConnectionState, type ClusterFacts } from './failure-detection.js';
import type { MetadataService } from './metadata-service.js';
import { MigrationStallDetector } from './migration/stall-detector.js';
import type { Verifier } from './verification/verifier.js';

/**
 * The interval between controller rounds. Rounds never overlap: a tick is skipped while the
 * previous round still runs.
 */
const roundIntervalMs = 1000;

/** If the timer of the rounds has not fired for longer than this, the process has stalled. */
const tickGapMsMax = 2 * roundIntervalMs;

/** How long a round waits for shard leaders to report their membership. */
const reportTimeoutMs = roundIntervalMs / 2;

/**
 * How long a round goes on proposing commands. Further commands wait for the next round, which has
 * fresher reports. This leaves time for the last commit before that round is due.
 */
const proposingMsMax = 0.8 * roundIntervalMs;

/** The maximum number of commands per round. It suffices to end and start 64 repairs. */
const commandsPerRoundMax = 128;

/** The maximum number of distinct warnings remembered in order to log each only once. */
const loggedWarningsMax = 1000;

const rejectionCodes: readonly ErrorCode[] = ['KV_INVALID', 'KV_MOVING'];

export interface ControllerOptions {
  /** The id of this node, which always counts as connected. */
  readonly node: NodeId;
  readonly metadata: Pick<MetadataService, 'isLeader' | 'memberNodes' | 'run'>;
  readonly view: Pick<ClusterView, 'topology'>;
  readonly clock: Clock;
  readonly log: Log;
  readonly isConnected: (node: NodeId) => boolean;
  /**
   * Asks a group's leader for the group's membership. Resolves to undefined if the leader does not
   * answer.
   */
  readonly requestReport: (group: GroupId) => Promise<MembershipReport | undefined>;
  readonly figureSource: FigureSource;
  readonly verifier: Pick<Verifier, 'tick' | 'stop' | 'disputedShards'>;
}

export class Controller {
  private readonly options: ControllerOptions;
  private readonly connections = new Map<NodeId, ConnectionState>();
  private readonly downtimes = new DowntimeCounter();
  private readonly loggedWarnings = new Set<string>();
  /** The operations whose last step is running in the background. */
  private readonly endingOperations = new Set<number>();
  private readonly migrationStallDetector = new MigrationStallDetector();
  /**
   * The monotonic time since which this node has led without a stall. It is undefined while another
   * node leads.
   */
  private leadingSinceMs: number | undefined;
  private sampler: Sampler | undefined;
  private lastTickMs = 0;
  private isRoundRunning = false;
  private readonly ticks: PeriodicTask;

  constructor(options: ControllerOptions) {
    this.options = options;
    this.ticks = new PeriodicTask(options.clock, roundIntervalMs, () => this.tick());
  }

  start(): void {
    this.lastTickMs = this.options.clock.monotonicMs();
    this.ticks.start();
  }

  /**
   * Stops the controller. A command that is already in flight completes, but no further command is
   * proposed.
   */
  close(): void {
    this.ticks.stop();
    this.options.verifier.stop();
    this.resetObservations();
  }

  /** The latest figures, which only the metadata leader has. */
  get figures(): ClusterFigures | undefined {
    return this.sampler?.figures;
  }

  /**
   * Returns the autopilot's plan, and the problems that only the controller knows. Returns
   * undefined unless this node leads the metadata group of an initialized cluster.
   */
  describeAutopilot(): AutopilotStatus | undefined {
    const { metadata, view } = this.options;
    if (!metadata.isLeader || view.topology.version === 0) return undefined;
    const status = this.getSampler().describe(view.topology);
    const facts = this.collectFacts();
    if (facts === undefined) return status;
    const stalls = this.migrationStallDetector.listProblems(facts.nowMs);
    return { ...status, problems: [...listBlockedRepairs(facts), ...stalls, ...status.problems] };
  }

  private getSampler(): Sampler {
    return (this.sampler ??= new Sampler(this.options.figureSource, this.options.clock));
  }

  private tick(): void {
    const { clock, metadata, log, view, verifier, isConnected } = this.options;
    const nowMs = clock.monotonicMs();
    const pauseMs = nowMs - this.lastTickMs;
    this.lastTickMs = nowMs;
    const hasStalled = pauseMs > tickGapMsMax;
    this.downtimes.advance(view.topology, isConnected, hasStalled ? 0 : pauseMs);
    if (!metadata.isLeader) {
      this.resetObservations();
      this.loggedWarnings.clear();
      this.sampler = undefined;
      verifier.stop();
      return;
    }
    if (this.leadingSinceMs !== undefined && hasStalled) this.handleStall(pauseMs);
    this.leadingSinceMs ??= nowMs;
    this.observeConnections(nowMs);
    for (const warning of this.migrationStallDetector.detectStalls(view.topology, nowMs))
      log('warn', {}, warning);
    this.getSampler()
      .tick(view.topology, (node) => this.connections.get(node)?.connected === true)
      .catch((error: unknown) => {
        this.warnOnce({}, `the figures were not sampled: ${messageOf(error)}`);
      });
    verifier.tick();
    if (this.isRoundRunning) return;
    this.isRoundRunning = true;
    this.runRound()
      .catch((error: unknown) => {
        log('error', { error: messageOf(error) }, 'a controller round failed');
      })
      .finally(() => {
        this.isRoundRunning = false;
      });
  }

  /**
   * Restarts failure detection after this node has stalled, so that the missed time does not count
   * as downtime of other nodes.
   */
  private handleStall(ms: number): void {
    const { log } = this.options;
    log(
      'warn',
      { ms: Math.round(ms) },
      'the metadata leader stalled: restarting failure detection',
    );
    this.resetObservations();
  }

  private resetObservations(): void {
    this.leadingSinceMs = undefined;
    this.migrationStallDetector.reset();
    this.connections.clear();
  }

  private observeConnections(nowMs: number): void {
    const { node: own, view, isConnected } = this.options;
    for (const { id } of view.topology.nodes) {
      if (id === own || isConnected(id)) this.connections.set(id, { connected: true });
      else if (this.connections.get(id)?.connected !== false)
        this.connections.set(id, { connected: false, sinceMs: nowMs });
    }
  }

  private async runRound(): Promise<void> {
    const { clock, verifier } = this.options;
    const facts = this.collectFacts();
    if (facts === undefined) return;
    // All commands of a round share one timestamp, so a repeated command has identical JSON and is
    // recognized as already tried.
    const wallMs = Math.floor(clock.wallMs());
    const reports = await this.collectReports(listGroupsNeedingReports(facts));
    const tried = new Set<string>();
    let plan: Plan | undefined;
    let endMs: number | undefined;
    while (tried.size < commandsPerRoundMax) {
      const now = this.collectFacts();
      if (now === undefined || now.nowMs >= (endMs ?? Infinity)) return;
      // After a stall, a round can resume before the tick that discards its observations.
      if (now.nowMs - this.lastTickMs > tickGapMsMax) return;
      const input = { ...now, reports, wallMs, disputedShards: verifier.disputedShards };
      plan = updatePlan(plan, input);
      endMs ??= clock.monotonicMs() + proposingMsMax;
      const command = plan.commands.find((each) => !tried.has(JSON.stringify(each)));
      if (command === undefined) return;
      tried.add(JSON.stringify(command));
      // An optional action is valid only for the topology on which it was planned.
      const ifVersion = command.kind === 'automaticChange' ? now.topology.version : 0;
      const ending = findOperationEndedBy(command, now.topology);
      if (ending !== undefined) {
        void this.runLastStep(ending, command);
        continue;
      }
      const outcome = await this.runCommand(command, ifVersion);
      if (outcome === 'interrupted') return;
      plan = outcome === 'changed' ? { ...plan, version: plan.version + 1 } : undefined;
    }
  }

  /**
   * Returns the current input for decisions, or undefined if this node is not the active metadata
   * leader.
   */
  private collectFacts(): ClusterFacts | undefined {
    const { metadata, view, clock } = this.options;
    const { leadingSinceMs, connections, figures } = this;
    if (leadingSinceMs === undefined || !metadata.isLeader) return undefined;
    const nowMs = clock.monotonicMs();
    this.observeConnections(nowMs);
    const { memberNodes: metadataNodes } = metadata;
    return {
      topology: view.topology,
      connections,
      nowMs,
      metadataNodes,
      leadingSinceMs,
      downtimes: this.downtimes.byNode,
      figures,
      askedNodes: this.sampler?.askedNodes,
    };
  }

  /**
   * Requests the membership of each group from its leader, and returns the reports that arrive
   * before the timeout.
   */
  private collectReports(
    groups: readonly GroupId[],
  ): Promise<ReadonlyMap<GroupId, MembershipReport>> {
    const { clock, requestReport } = this.options;
    const reports = new Map<GroupId, MembershipReport>();
    if (groups.length === 0) return Promise.resolve(reports);
    const requests = groups.map((group) =>
      requestReport(group).then(
        (report) => {
          if (report !== undefined) reports.set(group, report);
        },
        (error: unknown) => {
          this.warnOnce({ group }, `group ${group} was not asked: ${messageOf(error)}`);
        },
      ),
    );
    // The caller gets a copy, which late reports cannot change.
    const copyReports = (): typeof reports => new Map(reports);
    return withTimeout(
      clock,
      reportTimeoutMs,
      Promise.all(requests).then(copyReports),
      copyReports,
    );
  }

  /**
   * Runs the command that ends a merge or a drain, which first requires asking the Raft groups. This
   * runs in the background of the controller's rounds, so that a group without a leader does not hold
   * up repairs. If the command must wait, its reason becomes the operation's progress.
   */
  private async runLastStep(id: number, command: MetaCommand): Promise<void> {
    if (this.endingOperations.has(id)) return;
    this.endingOperations.add(id);
    const { clock, view } = this.options;
    const error = await this.propose(command).catch((failure: unknown) => failure);
    const { state, progress } = view.topology.operations.find((each) => each.id === id) ?? {};
    if (mustWait(error) && state === 'running' && progress !== error.message) {
      const nowMs = Math.floor(clock.wallMs());
      await this.runCommand({ kind: 'endOperation', id, state, progress: error.message, nowMs });
    }
    this.endingOperations.delete(id);
  }

  /** Runs a command of a round. After `interrupted`, the round must stop. */
  private async runCommand(
    command: MetaCommand,
    ifVersion = 0,
  ): Promise<'changed' | 'unchanged' | 'interrupted'> {
    try {
      return (await this.propose(command, ifVersion)) ? 'changed' : 'unchanged';
    } catch (error) {
      // After a rejection, the topology or a group has changed meanwhile, so continue with the other
      // commands.
      const isRejected = error instanceof KvError && rejectionCodes.includes(error.code);
      if (isRejected) return 'unchanged';
      // Any other error may mean that this node has lost leadership.
      this.resetObservations();
      return 'interrupted';
    }
  }

  /** Proposes a command and logs the outcome. Resolves to true if it has changed the topology. */
  private async propose(command: MetaCommand, ifVersion = 0): Promise<boolean> {
    const { metadata, log } = this.options;
    try {
      const { version, changed } = await metadata.run(command, ifVersion);
      log('info', { command, version }, describeCommand(command));
      return changed;
    } catch (error) {
      this.warnOnce({ command }, `not done: ${describeCommand(command)}: ${messageOf(error)}`);
      throw error;
    }
  }

  /** Logs a warning only once, because the same problem usually recurs in every round. */
  private warnOnce(fields: Readonly<Record<string, unknown>>, message: string): void {
    if (this.loggedWarnings.has(message)) return;
    if (this.loggedWarnings.size >= loggedWarningsMax) this.loggedWarnings.clear();
    this.loggedWarnings.add(message);
    this.options.log('warn', fields, message);
  }
}

/** The result of one call of `decide`, and what must hold for its remaining commands to be valid. */
interface Plan {
  readonly commands: readonly MetaCommand[];
  /** The map version that results from those of the commands that have been applied. */
  readonly version: number;
  readonly observations: readonly unknown[];
}

/**
 * Plans again if anything but the plan's own commands has changed the cluster. To do so after every
 * command would make the cost of a round quadratic in their number.
 */
function updatePlan(plan: Plan | undefined, input: DecisionInput): Plan {
  const { topology, connections, leadingSinceMs, metadataNodes, figures, disputedShards } = input;
  const { version } = topology;
  const observations = [
    new Map(connections),
    leadingSinceMs,
    metadataNodes,
    figures,
    disputedShards,
  ];
  const isValid = plan?.version === version && isDeepStrictEqual(plan.observations, observations);
  return isValid ? plan : { commands: decide(input), version, observations };
}

/** Returns the id of the merge or drain whose last step the command is. */
function findOperationEndedBy(command: MetaCommand, topology: Topology): number | undefined {
  if (command.kind === 'removeShard')
    return findRunningMergeOrSplit(topology, groupId(command.shard))?.id;
  if (command.kind !== 'endOperation' || command.state !== 'done') return undefined;
  return topology.operations.find(({ id, kind }) => id === command.id && kind === 'drainNode')?.id;
}

function mustWait(error: unknown): error is KvError {
  return error instanceof KvError && ['KV_MOVING', 'KV_UNAVAILABLE'].includes(error.code);
}

function describeCommand(command: MetaCommand): string {
  switch (command.kind) {
    case 'setNodeState':
      return `node ${command.node} is ${command.state}`;
    case 'replaceReplica':
      return `the replica of shard ${command.shard} on node ${command.from} moves to node ${command.to}`;
    case 'setLeaders':
      return `${command.leaders.length} shards get another leader, so that each node leads its share`;
    case 'addReplica':
      return `shard ${command.shard} gets one more replica, on node ${command.node}`;
    case 'setMetadata':
      return `the metadata group moves to nodes ${command.nodes.join(', ')}`;
    case 'removeShard':
      return `shard ${command.shard} has no slots left and is removed`;
    case 'automaticChange':
      return `${command.what}, because ${command.reason}`;
    case 'endOperation':
      return `operation ${command.id} is ${command.state}: ${command.progress}`;
    default:
      return command.kind;
  }
}
