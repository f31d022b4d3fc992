/**
 * The controller's policy for the operation of a drain: it records what the drain waits for, and ends
 * it once the topology lists no replica on the node. That end is only a request. The metadata leader
 * proposes it after the Raft groups have confirmed that the node has left them (`removal-guard.ts`).
 */
import type { NodeId } from '../../raft/index.js';
import { formatShardList } from '../meta/commands/merge-split-commands.js';
import { findRunningDrain } from '../meta/commands/operations.js';
import { Placement, placeReplacement } from '../meta/topology/placement.js';
import {
  findNode,
  findRunningReplacement,
  listPossibleMembers,
  metadataGroup,
  type OperationRecord,
  type ReplicaRecord,
  type ShardRecord,
} from '../meta/topology/topology.js';
import { getRepairsMax, type CommandPlan } from './command-plan.js';

const pausedText = 'paused by the setting repairsMax';

export function decideDrain(plan: CommandPlan, { id, node }: OperationRecord): void {
  const { topology } = plan;
  if (node === undefined) return;
  const left = topology.shards.filter((shard) =>
    listPossibleMembers(topology, shard).some((each) => each.node === node),
  );
  const hasMetadata = topology.metadata.some((each) => each.node === node);
  // Check only this node's replica. Membership changes that involve other nodes do not delay this
  // drain.
  const isLeaving = !hasMetadata && plan.input.metadataNodes.includes(node);
  if (left.length === 0 && !hasMetadata && !isLeaving) {
    plan.updateOperation(id, 'done', 'the node has no replicas left: it can be removed');
    return;
  }
  const parts = [
    ...(left.length === 0 ? [] : [describeShardProgress(plan, node, left)]),
    ...(hasMetadata
      ? [`its metadata replica ${describeMetadataWait(plan, node, left.length > 0)}`]
      : []),
    ...(isLeaving ? ['its metadata replica is moving'] : []),
  ];
  plan.updateOperation(id, 'running', parts.join('; '));
}

function describeShardProgress(
  plan: CommandPlan,
  node: NodeId,
  left: readonly ShardRecord[],
): string {
  const moving = left.filter(
    ({ id }) => findRunningReplacement(plan.topology, id)?.from.node === node,
  );
  const shards = formatShardList(left.map(({ id }) => id));
  const start = `replicas left: ${left.length} (${shards}), moving: ${moving.length}`;
  const obstacle = moving.length > 0 ? undefined : findShardObstacle(plan, node, left);
  return obstacle === undefined ? start : `${start}; ${obstacle}`;
}

/** Says why none of the node's replicas is moving. */
function findShardObstacle(
  plan: CommandPlan,
  node: NodeId,
  left: readonly ShardRecord[],
): string | undefined {
  const { topology } = plan;
  if (getRepairsMax(topology) === 0) return pausedText;
  const canPlace = (placement: Placement): boolean =>
    left.some(({ id }) => placeReplacement(topology, id, node, placement) !== undefined);
  if (!canPlace(plan.placement)) {
    const lacksRoom = canPlace(Placement.fromTopology(plan.placementTopology));
    return `no node on another host ${lacksRoom ? 'has enough disk space' : 'is up'}: add one`;
  }
  const to = findRunningDrain(topology, node)?.to;
  const state = to === undefined ? undefined : findNode(topology, to)?.state;
  if (to !== undefined && (state === 'up' || state === 'suspect') && !plan.isConnected(to))
    return `waits for node ${to}, which is not connected`;
  for (const { command, message } of plan.rejections)
    if (command.kind === 'replaceReplica' && command.from === node)
      return `shard ${command.shard} cannot move: ${message}`;
  if (plan.repairCapacity <= 0) return 'waits for other moves (setting repairsMax)';
  for (const { id, replicas } of left) {
    const wait = describeGroupWait(plan, id, replicas, node);
    if (wait !== undefined) return `shard ${id} ${wait}`;
  }
  return undefined;
}

function describeMetadataWait(plan: CommandPlan, node: NodeId, hasShards: boolean): string {
  const { topology } = plan;
  if (getRepairsMax(topology) === 0) return `is ${pausedText}`;
  const rejection = plan.rejections.find(({ command }) => command.kind === 'setMetadata');
  if (rejection !== undefined) return `cannot move: ${rejection.message}`;
  const absent = describeAbsentMember(plan, topology.metadata, node);
  if (absent !== undefined) return absent;
  if (hasShards && topology.metadata.length <= 2) return 'leaves last';
  // The group reports only while the controller has a change for it.
  if (!plan.input.reports.has(metadataGroup)) return 'waits for a node on another host';
  return describeGroupWait(plan, metadataGroup, topology.metadata, node) ?? 'waits for its turn';
}

/** Says what keeps a group from starting a change of its members. */
function describeGroupWait(
  plan: CommandPlan,
  group: ShardRecord['id'],
  replicas: readonly ReplicaRecord[],
  leaving: NodeId,
): string | undefined {
  const absent = describeAbsentMember(plan, replicas, leaving);
  if (absent !== undefined) return absent;
  const report = plan.input.reports.get(group);
  if (report === undefined) return 'waits for its leader to answer';
  const copying = replicas.find(({ replica }) => !report.voters.includes(replica));
  return copying && `waits until the replica on node ${copying.node} votes`;
}

function describeAbsentMember(
  plan: CommandPlan,
  replicas: readonly ReplicaRecord[],
  leaving: NodeId,
): string | undefined {
  const absent = replicas.find(({ node }) => node !== leaving && !plan.isConnected(node));
  return absent && `waits for node ${absent.node}, which is not connected`;
}
