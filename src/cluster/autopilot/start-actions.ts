/** Starts optional moves, once their groups have finished all earlier membership changes. */
import { findShard, type ShardRecord } from '../../meta/topology/topology.js';
import { getHoldLeftMs, planLeaderMoves, type ReplicaMove } from '../balancing.js';
import { hasDesiredVoters, runningReplacements, type CommandPlan } from '../command-plan.js';
import { listVotingNodes } from '../../meta/topology/readers.js';
import { listInstanceMoves, shouldBalanceInstances } from '../instance-balancing.js';
import { planNextAction, toCommand } from './plan.js';

/**
 * Balances replicas across the instances (server processes) of each host, and then balances all
 * leaders. No move starts while a host is shutting down.
 */
export function decideInstanceBalancing(plan: CommandPlan): void {
  if (!shouldBalanceInstances(plan.placementTopology)) return;
  const { wallMs: nowMs, figures } = plan.input;
  const isHeld = ({ manual }: ShardRecord): boolean =>
    getHoldLeftMs(plan.topology, manual?.leaderMs ?? 0, nowMs) > 0;
  for (;;) {
    const moves = listInstanceMoves(plan.topology, figures);
    if (moves.length === 0 && runningReplacements(plan.topology).length === 0)
      plan.tryCommand({ kind: 'setLeaders', leaders: planLeaderMoves(plan.topology, isHeld) });
    const move = moves.find((each) => each.hasCapacity && isReadyToMove(plan, each));
    if (move === undefined) return;
    const { shard, from, to } = move;
    if (!plan.tryCommand({ kind: 'replaceReplica', shard, from, to, nowMs })) return;
  }
}

/** Starts the actions of the balancer and the autopilot that are ready, unless a node has just disconnected. */
export function decideOptionalActions(plan: CommandPlan): void {
  const { wallMs, figures, reports } = plan.input;
  if (
    listVotingNodes(plan.topology).some(({ id, state }) => state === 'up' && !plan.isConnected(id))
  )
    return;
  for (;;) {
    const { topology } = plan;
    const action = planNextAction(topology, figures);
    if (action.kind !== 'ready') return;
    if (action.group !== undefined) {
      const replicas = findShard(topology, action.group)?.replicas ?? topology.metadata;
      const report = reports.get(action.group);
      if (
        report === undefined ||
        !hasDesiredVoters({ replicas }, report) ||
        plan.repairCapacity <= 0
      )
        return;
    }
    if (!plan.tryCommand(toCommand(action, wallMs))) return;
  }
}

/**
 * Returns true if all replicas of the shard are connected voters, and the destination node is
 * connected too.
 */
function isReadyToMove(plan: CommandPlan, { shard: id, to }: ReplicaMove): boolean {
  const shard = findShard(plan.topology, id);
  const report = plan.input.reports.get(id);
  if (shard === undefined || report === undefined || !hasDesiredVoters(shard, report)) return false;
  return [to, ...shard.replicas.map(({ node }) => node)].every((node) => plan.isConnected(node));
}
