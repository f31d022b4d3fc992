/**
 * Keeps each shard's preferred leader on a node of the highest priority. The preferred leader decides
 * among nodes of equal priority, and is the node that a new client tries first.
 */
import type { CommandOf } from '../../meta/commands/schema.js';
import { getHighestPriority, getPriority, usesPriorities } from '../../meta/topology/priorities.js';
import { findShard, type ShardRecord, type Topology } from '../../meta/topology/topology.js';
import { invalid } from '../../runtime/errors.js';
import { findBalancingObstacle, getHoldLeftMs, planLeaderMoves } from '../balancing.js';
import { runningReplacements, type CommandPlan } from '../command-plan.js';

/**
 * Replaces the preferred leaders that another node outranks, even if the balancer is off. If the
 * balancer may run, it also balances the leaders without waiting for `spreadAfterMs`. Priorities are
 * set one node at a time, so the first node would otherwise keep all leaders for that long.
 */
export function decidePreferredLeaders(plan: CommandPlan): void {
  const { topology, input } = plan;
  if (!usesPriorities(topology)) return;
  const mayBalance =
    findBalancingObstacle(topology) === undefined && runningReplacements(topology).length === 0;
  const isHeld = ({ manual }: ShardRecord): boolean =>
    !mayBalance || getHoldLeftMs(topology, manual?.leaderMs ?? 0, input.wallMs) > 0;
  const leaders = planLeaderMoves(topology, isHeld);
  if (leaders.length > 0) plan.tryCommand({ kind: 'setLeaders', leaders });
}

/** Rejects an operator's choice of a leader that would at once hand over to a higher priority. */
export function checkChosenLeader(
  { shard: id, node }: CommandOf<'setLeader'>,
  topology: Topology,
): void {
  const shard = findShard(topology, id);
  if (shard?.replicas.some((each) => each.node === node) !== true) return;
  const priority = getPriority(topology, node);
  const highest = getHighestPriority(topology, shard);
  if (priority >= highest) return;
  throw invalid(
    `node ${node} has priority ${priority}, and would hand shard ${id} back to a node of priority ` +
      `${highest}: first run \`quorate node priority ${node} ${highest}\``,
  );
}
