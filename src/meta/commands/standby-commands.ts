/**
 * Applies the commands that move a standby from one target to the next, and that promote it. Each
 * is a compare-and-swap on the id of the current target, so several agents may run at once. A
 * command whose condition fails has no effect, and its sender continues from the current record.
 *
 * For example, an agent and `standby promote` both complete target 7. Either the agent sets target
 * 8, which the promotion must then complete too, or the promotion begins and no target follows.
 */
import { isDeepStrictEqual } from 'node:util';
import { isStandby, type StandbyRecord } from '../topology/standby.js';
import type { Topology } from '../topology/topology.js';
import { changed, rejected, unchanged, type CommandEffect } from './effect.js';
import type { CommandOf, MetaCommand, Rejection } from './schema.js';

type Update = CommandOf<'updateStandby'>;

export function applyStandbyCommand(
  topology: Topology,
  command: CommandOf<'updateStandby' | 'promoteStandby' | 'cancelPromotion'>,
): CommandEffect {
  const { standby: before, next, clusterId } = topology;
  if (before === undefined)
    return rejected(
      'notStandby',
      `cluster '${clusterId}' is not a standby: run quorate standby follow on nodes with empty data directories`,
    );
  if (command.kind === 'cancelPromotion') return cancelPromotion(topology, before);
  if (before.state === 'promoted' && command.kind === 'updateStandby') return unchanged();
  const standby =
    command.kind === 'updateStandby'
      ? updateRecord(before, command, next.migration)
      : advancePromotion(before, command);
  if (isDeepStrictEqual(standby, before)) return unchanged();
  const migration = next.migration + (standby.target === before.target ? 0 : 1);
  return changed({ ...topology, standby, next: { ...next, migration } });
}

/** Keeps every planned promotion that has read the record from beginning, so that its primary may be reopened. */
function cancelPromotion(topology: Topology, standby: StandbyRecord): CommandEffect {
  const { state, cancelCount = 0 } = standby;
  if (state === 'following')
    return changed({ ...topology, standby: { ...standby, cancelCount: cancelCount + 1 } });
  const progress =
    state === 'promoted' ? 'has finished' : 'has begun, and quorate standby promote finishes it';
  return rejected('promotionBegun', `the promotion of cluster '${topology.clusterId}' ${progress}`);
}

function updateRecord(before: StandbyRecord, update: Update, freshId: number): StandbyRecord {
  const { targetId, completed = false, divergence = '', next, report, nowMs } = update;
  let standby = report === undefined ? before : { ...before, ...report, reportedMs: nowMs };
  // Slots may serve once the promotion has begun, so the target must never change again.
  if (standby.state !== 'following') return standby;
  if (targetId !== (standby.target?.id ?? 0)) return standby;
  if (completed) standby = completeTarget(standby, nowMs);
  if (divergence !== '') standby = withDivergence(standby, divergence);
  if (update.newLimit !== undefined) standby = withLimit(standby, update.newLimit);
  // While a limit is stored, only requests that name it may choose a target.
  if (update.limit !== standby.limit) return standby;
  // A backup can replace any data, but a point only holds the changes since an earlier point.
  if (next === undefined || (next.backup === '' && !equalsTarget(standby))) return standby;
  return { ...standby, target: { ...next, id: freshId } };
}

function completeTarget(standby: StandbyRecord, nowMs: number): StandbyRecord {
  const { target, applied, divergedId } = standby;
  if (target === undefined || applied?.id === target.id) return standby;
  const divergence = target.id > divergedId ? '' : standby.divergence;
  return { ...standby, applied: target, divergence, sinceMs: nowMs };
}

function withDivergence(standby: StandbyRecord, divergence: string): StandbyRecord {
  return { ...standby, divergence, divergedId: standby.target?.id ?? 0 };
}

function withLimit({ limit: _, ...standby }: StandbyRecord, limit: string): StandbyRecord {
  return limit === '' ? standby : { ...standby, limit };
}

/** Returns true if every slot holds the data of the current target. */
function equalsTarget({ target, applied, divergence }: StandbyRecord): boolean {
  return target !== undefined && applied?.id === target.id && divergence === '';
}

/** Begins or finishes the promotion. It begins only while all slots are at the target. */
function advancePromotion(
  standby: StandbyRecord,
  command: CommandOf<'promoteStandby'>,
): StandbyRecord {
  const { targetId, finished, isPlanned, isExact, isDataOnly, cancelCount, nowMs } = command;
  if (cancelCount !== undefined && cancelCount !== (standby.cancelCount ?? 0)) return standby;
  if (targetId !== standby.target?.id || !equalsTarget(standby)) return standby;
  if (standby.state === 'promoted' && finished && isDataOnly === false) {
    const { isDataOnly: _, ...configured } = standby;
    return configured;
  }
  if (standby.state !== (finished ? 'promoting' : 'following')) return standby;
  const advanced = { ...withLimit(standby, ''), failure: '', sinceMs: nowMs };
  return finished
    ? { ...advanced, state: 'promoted', ...(isDataOnly === true && { isDataOnly }) }
    : {
        ...advanced,
        state: 'promoting',
        ...(isPlanned === true && { isPlanned }),
        ...(isExact === true && { isExact }),
      };
}

/**
 * Marks a standby as diverged after the forced recovery of a group. The group may have lost log
 * entries, so the slots may not be at the point that the record names.
 */
export function markStandbyRecovered(effect: CommandEffect, group: number): CommandEffect {
  if (effect.kind !== 'changed' || effect.topology.standby?.state !== 'following') return effect;
  const name = group === 0 ? 'the metadata group' : `shard ${group}`;
  const standby = withDivergence(effect.topology.standby, `${name} was recovered by force`);
  const { target, applied } = standby;
  if (group !== 0 || target === undefined || target.backup === '' || target.id === applied?.id)
    return changed({ ...effect.topology, standby });
  // The slots may have applied targets that the metadata group has lost, and would then ignore the
  // steps of the unfinished backup. A new id restarts its copy.
  const { next } = effect.topology;
  return changed({
    ...effect.topology,
    standby: { ...standby, target: { ...target, id: next.migration } },
    next: { ...next, migration: next.migration + 1 },
  });
}

/** These commands need slots that serve requests, or prepare for moving such slots. */
const commandsMovingKeys = new Set<MetaCommand['kind']>([
  'createShard',
  'splitShard',
  'mergeShard',
  'startMigrations',
  'pinKeys',
]);

export function movesKeys(command: MetaCommand): boolean {
  const isWrapped = command.kind === 'manualChange' || command.kind === 'automaticChange';
  return commandsMovingKeys.has((isWrapped ? command.change : command).kind);
}

/** Rejects a command that would change which shard holds a key of a standby. */
export function checkAllowedOnStandby(
  topology: Topology,
  command: MetaCommand,
): Rejection | undefined {
  if (!isStandby(topology) || !movesKeys(command)) return undefined;
  return rejected(
    'isStandby',
    `cluster '${topology.clusterId}' is a standby, whose shards and slots are fixed: ` +
      'repeat the command after quorate standby promote',
  );
}
