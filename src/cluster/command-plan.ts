/** The input of the controller's decisions, and the list of commands that they build up. */
import type { GroupId, NodeId, ReplicaId } from '../../raft/index.js';
import { applyCommand } from '../meta/commands/apply-command.js';
import type { MetaCommand } from '../meta/commands/schema.js';
import { Placement } from '../meta/topology/placement.js';
import {
  findNode,
  findRunningReplacement,
  type OperationRecord,
  type Replacement,
  type ShardRecord,
  type Topology,
} from '../meta/topology/topology.js';
import type { ClusterFacts } from './failure-detection.js';

/** A group's latest committed Raft membership, as reported by its leader. */
export interface MembershipReport {
  /** The voting replicas. In a joint configuration this includes the outgoing voters. */
  readonly voters: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
}

export interface DecisionInput extends ClusterFacts {
  /** The membership reports of the groups whose leaders answered. */
  readonly reports: ReadonlyMap<GroupId, MembershipReport>;
  /** The timestamp to put into the commands, in Unix milliseconds. */
  readonly wallMs: number;
  /**
   * Maps each shard whose correct replica is unknown to the nodes whose replicas differ from an intact
   * majority.
   */
  readonly disputedShards?: ReadonlyMap<number, readonly number[]>;
}

const disputeMessage =
  'its replicas differ, and the right one is unknown: see quorate cluster status';

/** Accumulates the commands of one decision, and tracks the topology that they will produce. */
export class CommandPlan {
  readonly input: DecisionInput;
  readonly commands: MetaCommand[] = [];
  /** The commands that were left out because `apply` would reject them, each with the reason. */
  readonly rejections: { readonly command: MetaCommand; readonly message: string }[] = [];
  /** The topology as it will be after the commands planned so far. */
  topology: Topology;
  private cachedPlacement: Placement | undefined;

  constructor(input: DecisionInput) {
    this.input = input;
    this.topology = input.topology;
  }

  tryCommand(command: MetaCommand): boolean {
    if (mayMoveDisputedData(command, this.input)) {
      this.rejections.push({ command, message: disputeMessage });
      return false;
    }
    const { topology, result } = applyCommand(this.topology, { command });
    if (result.kind === 'refused') this.rejections.push({ command, message: result.message });
    if (result.kind === 'refused' || !result.changed) return false;
    this.topology = topology;
    this.cachedPlacement = undefined;
    this.commands.push(command);
    return true;
  }

  updateOperation(id: number, state: OperationRecord['state'], progress: string): void {
    this.tryCommand({ kind: 'endOperation', id, state, progress, nowMs: this.input.wallMs });
  }

  isConnected(id: NodeId): boolean {
    return this.input.connections.get(id)?.connected === true;
  }

  /** The topology to use for replica placement, in which disconnected nodes count as suspect. */
  get placementTopology(): Topology {
    const { nodes } = this.topology;
    return {
      ...this.topology,
      nodes: nodes.map((node) =>
        node.state === 'up' && !this.isConnected(node.id) ? { ...node, state: 'suspect' } : node,
      ),
    };
  }

  get placement(): Placement {
    return (this.cachedPlacement ??= Placement.fromTopology(
      this.placementTopology,
      this.input.figures,
    ));
  }

  /** The number of further repairs that may start under the `repairsMax` setting. */
  get repairCapacity(): number {
    const { reports } = this.input;
    const building = this.topology.shards.filter((shard) => {
      const report = reports.get(shard.id);
      if (report === undefined || findRunningReplacement(this.topology, shard.id) !== undefined)
        return false;
      // A non-voting replica on a disconnected node is not catching up, so it does not count
      // against the repair limit. Counting it would delay its own replacement.
      return shard.replicas.some(
        ({ replica, node }) => !report.voters.includes(replica) && this.isConnected(node),
      );
    });
    const running = runningReplacements(this.topology).length + building.length;
    return getRepairsMax(this.topology) - running;
  }
}

/**
 * Returns true if a command could discard or outvote the only right copy of a shard. The actions of
 * the autopilot are optional, so all of them wait.
 */
function mayMoveDisputedData(
  command: MetaCommand,
  { disputedShards, topology }: DecisionInput,
): boolean {
  if (disputedShards === undefined || disputedShards.size === 0) return false;
  // A replica that differs from the majority is still replaced once its node is lost or drained.
  if (
    command.kind === 'replaceReplica' &&
    disputedShards.get(command.shard)?.includes(command.from)
  )
    return findNode(topology, command.from)?.state === 'up';
  if (command.kind === 'replaceReplica' || command.kind === 'addReplica')
    return disputedShards.has(command.shard);
  return command.kind === 'automaticChange' && command.change.kind !== 'setLeaders';
}

/**
 * Returns true if the shard's Raft members are exactly the desired replicas, and all of them are
 * voters.
 */
export function hasDesiredVoters(
  shard: Pick<ShardRecord, 'replicas'>,
  report: MembershipReport,
): boolean {
  return (
    !hasUnlistedMembers(shard, report) &&
    shard.replicas.every(({ replica }) => report.voters.includes(replica))
  );
}

/**
 * Returns true if the Raft group has a member that the topology does not list. Either that member
 * is leaving, or the report is stale.
 */
export function hasUnlistedMembers(
  { replicas }: Pick<ShardRecord, 'replicas'>,
  { voters, learners }: MembershipReport,
): boolean {
  const isListed = (id: ReplicaId): boolean => replicas.some(({ replica }) => replica === id);
  return !voters.every(isListed) || !learners.every(isListed);
}

export function runningReplacements({ operations }: Topology): readonly Replacement[] {
  return operations.flatMap(({ state, replacement }) =>
    state === 'running' && replacement !== undefined ? [replacement] : [],
  );
}

export function getRepairsMax({ settings }: Topology): number {
  return settings['repairsMax'] ?? 0;
}
