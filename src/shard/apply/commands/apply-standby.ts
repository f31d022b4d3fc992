/**
 * Applies the steps that keep the slots of a standby cluster up to date. The slots stay `importing`
 * until the promotion, so only these steps and the chunks of an import change them.
 *
 * Each step carries the id of a *target*, which is the restore point or backup that the standby is
 * moving to. That id is a fencing token. For example, once a slot has applied a step of target 8,
 * it ignores a delayed step of target 7.
 */
import { changeNumberGap, raiseChangeNumber } from '../../../slots/revision-floor.js';
import type { MigrationStep, ReplayPart, SlotStepArgs } from '../../migration/migration-step.js';
import { SlotOwnership, type SlotMigration } from '../../migration/slot-state.js';
import type { ApplySteps } from '../apply-steps.js';
import type { WorkingState } from '../state/working-state.js';
import {
  activateImportedSlot,
  applyImportBegin,
  replaceRecord,
  type StepContext,
} from './apply-migration.js';

export function* applyStandbyStep(state: WorkingState, step: MigrationStep): ApplySteps<void> {
  const { id, peer } = step;
  if (step.kind === 'replay')
    for (const part of step.parts) yield* replayPart({ state, slot: part.slot, id, peer }, part);
  if (step.kind === 'reimport')
    for (const args of step.slots) restartImport({ state, slot: args.slot, id, peer }, args);
  if (
    step.kind === 'promote' ||
    step.kind === 'unconditionalPromote' ||
    step.kind === 'promoteAtFloor'
  )
    for (const args of step.slots)
      promoteSlot({ state, slot: args.slot, id, peer }, args, step.kind);
}

/**
 * Returns the slot's import, unless the step is late. A step is late if the slot has been promoted,
 * or has applied a step of a later target.
 */
function findOpenImport({ state, slot, id }: StepContext): SlotMigration | undefined {
  const { ownership, migration } = state.slot(slot);
  if (ownership !== SlotOwnership.importing || migration === undefined) return undefined;
  return id < (migration.replay ?? migration).id ? undefined : migration;
}

/** Begins the slot's first import, or replaces the copy of an earlier target with an empty one. */
function restartImport(context: StepContext, args: SlotStepArgs): void {
  const { state, slot, id } = context;
  const old = findOpenImport(context);
  if (old !== undefined && old.id < id) {
    state.dropData(slot);
    state.getMutableSlotState(slot).ownership = SlotOwnership.absent;
  }
  applyImportBegin(context, { ...args, change: Math.max(args.change, old?.through ?? 0) });
}

/**
 * Applies the records of a part that follow the slot's replay cursor. Each record is thus applied
 * once and in order, so a removal needs no tombstone. A part without records still moves
 * the cursor to its target, which fences off the steps of earlier targets.
 */
function* replayPart(
  context: StepContext,
  { offset, change, records }: ReplayPart,
): ApplySteps<void> {
  const { state, slot, id } = context;
  const migration = findOpenImport(context);
  if (migration === undefined || migration.id === id) return;
  if (!migration.copied && records.length > 0) return;
  const applied = migration.replay?.id === id ? migration.replay.offset : 0;
  const end = offset + records.length;
  if (offset > applied || end < applied) return;
  const { instance } = state.slot(slot);
  for (const record of records.slice(applied - offset)) {
    yield { kind: 'record', id: { slot, instance, kind: record.kind, key: record.key } };
    replaceRecord(state, slot, record);
  }
  const through = Math.max(migration.through, change);
  const replay = { id, offset: end };
  state.getMutableSlotState(slot).migration = { ...migration, from: through, through, replay };
}

/**
 * Seals and activates a complete copy. The change number jumps, because the primary may have issued
 * more revisions and fencing tokens after the point.
 */
function promoteSlot(
  context: StepContext,
  args: SlotStepArgs,
  kind: 'promote' | 'unconditionalPromote' | 'promoteAtFloor',
): void {
  const { state, slot, id } = context;
  const migration = findOpenImport(context);
  if (migration?.copied !== true) return;
  // The step of cluster level 7 must have the effect that it has on the nodes of 0.5.0.
  if (kind === 'promote' && state.slot(slot).keys !== args.keys) return;
  const sealed = state.getMutableSlotState(slot);
  sealed.ownership = SlotOwnership.ready;
  sealed.change =
    kind === 'promoteAtFloor'
      ? raiseChangeNumber(migration.through, args.change)
      : Math.max(args.change, migration.through) + changeNumberGap;
  sealed.migration = { ...migration, id, logTimeMs: args.logTimeMs };
  activateImportedSlot(context, { ...args, change: sealed.change });
}
