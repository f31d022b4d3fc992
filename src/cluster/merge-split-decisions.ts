/**
 * The controller's policy for shard merges and splits: it records their progress, and ends them
 * when their migrations end.
 */
import { isEnded, countRemainingSlots } from '../meta/topology/migrations.js';
import { countSlots } from '../slots/slot-spans.js';
import {
  findShard,
  type MigrationRecord,
  type OperationRecord,
  type Topology,
} from '../meta/topology/topology.js';
import type { CommandPlan } from './command-plan.js';

export function decideMergesAndSplits(plan: CommandPlan): void {
  for (const operation of plan.topology.operations)
    if (operation.state === 'running' && operation.migrations !== undefined)
      decideMergeOrSplit(plan, operation, operation.migrations);
}

function decideMergeOrSplit(
  plan: CommandPlan,
  operation: OperationRecord,
  ids: readonly number[],
): void {
  const { id } = operation;
  const migrations = plan.topology.migrations.filter((each) => ids.includes(each.id));
  const aborted = migrations.find(({ state }) => state === 'cancelled' || state === 'failed');
  if (aborted !== undefined) {
    const why = aborted.reason === '' ? '' : `: ${aborted.reason}`;
    plan.updateOperation(
      id,
      'failed',
      `migration ${aborted.id} ${describeOutcome(aborted)}${why}; slots that moved stay there`,
    );
  } else if (!migrations.every(isEnded)) {
    plan.updateOperation(id, 'running', describeProgress(plan.topology, migrations));
  } else if (operation.kind !== 'mergeShard') {
    plan.updateOperation(id, 'done', 'all slots have moved');
  } else {
    finishMerge(plan, operation);
  }
}

function finishMerge(plan: CommandPlan, { id, shard }: OperationRecord): void {
  if (shard === undefined) return;
  // The removal may have to wait for transactions, so a later pass marks the operation as done.
  if (plan.tryCommand({ kind: 'removeShard', shard })) return;
  if (findShard(plan.topology, shard) === undefined)
    plan.updateOperation(id, 'done', `all slots have moved, and shard ${shard} is removed`);
  else plan.updateOperation(id, 'failed', `shard ${shard} is in use again: merge it once more`);
}

function describeProgress(topology: Topology, migrations: readonly MigrationRecord[]): string {
  const all = migrations.reduce((total, { slots }) => total + countSlots(slots), 0);
  const left = migrations.reduce((total, each) => total + countRemainingSlots(topology, each), 0);
  const parts = ['running', 'queued', 'paused', 'cancelling', 'failing'].flatMap((state) => {
    const count = migrations.filter((each) => each.state === state).length;
    return count === 0 ? [] : [`${count} ${state}`];
  });
  return `${all - left} of ${all} slots have moved; migrations: ${parts.join(', ')}`;
}

function describeOutcome({ state }: MigrationRecord): string {
  return state === 'failed' ? 'failed' : 'was cancelled';
}
