/**
 * Applies the commands of staged rounds (stage.ts).
 *
 * Invariant: a shard that has applied one piece applies all, whatever decision a later entry
 * names, and its slots stay locked until the last one.
 */
import { isServing } from '../../migration/slot-state.js';
import type { ApplySteps } from '../apply-steps.js';
import { raiseToFloor } from '../commands/apply-floor.js';
import type { WorkingState } from '../state/working-state.js';
import { unpackNewElements } from './new-elements.js';
import { applyPart, areRequestsNew } from './part-applier.js';
import { formatRoundId, type Finish, type Vote } from './part.js';
import type { Decide, Piece, SlotVersion, Stage, StagedCommand } from './stage.js';

export function* applyStagedCommand(state: WorkingState, command: StagedCommand): ApplySteps<Vote> {
  state.hasLevel4Records = true;
  state.hasLevel5Records = true;
  switch (command.kind) {
    case 'stage':
      return yield* applyStage(state, command.stage, command.encoded);
    case 'decide':
      return applyDecide(state, command.decide);
    case 'finishPiece':
      yield* finishPiece(state, command.finish, command.piece);
      return 'valid';
  }
}

function* applyStage(state: WorkingState, stage: Stage, encoded: Uint8Array): ApplySteps<Vote> {
  const { round, number, step } = stage;
  const { rounds, batch, locks, logTimeMs } = state;
  const prepared = locks.find(round);
  if (prepared?.progress === undefined) {
    if (prepared !== undefined || step.kind !== 'lock' || number !== 0) return 'changed';
    if (step.slots.length === 0 || !step.slots.every((each) => canLock(state, each)))
      return 'changed';
    rounds.lock(batch, { round, step, encoded }, logTimeMs);
    return 'valid';
  }
  // A call may arrive twice, and then changes nothing.
  if (number < prepared.progress.nextNumber) return 'valid';
  if (number > prepared.progress.nextNumber) return 'changed';
  if (prepared.progress.isComplete || step.kind === 'lock') return 'changed';
  const progress = { ...prepared.progress, nextNumber: number + 1 };
  if (step.kind === 'time') {
    const preparedAtMs = Math.max(prepared.preparedAtMs, Math.min(step.logTimeMs, logTimeMs));
    rounds.advance(batch, { ...prepared, preparedAtMs, progress });
    return 'valid';
  }
  const { newElements } = step.piece;
  if (newElements !== undefined && locks.get(newElements.slot) !== prepared) return 'changed';
  for (const part of step.piece.parts)
    if (locks.get(part.slot) !== prepared || !(yield* areRequestsNew(state, part)))
      return 'changed';
  rounds.stages.storePiece(batch, round, progress.storedPieces++, encoded);
  rounds.advance(batch, { ...prepared, progress: { ...progress, isComplete: step.isLast } });
  return 'valid';
}

/** Unlike a prepare, a lock ignores expiry, because the round adopts the lock's time. */
function canLock(state: WorkingState, { slot, change, lastPin }: SlotVersion): boolean {
  const found = state.slot(slot);
  if (!isServing(found) || state.locks.has(slot)) return false;
  return found.change === change && found.lastPin === lastPin;
}

function applyDecide(state: WorkingState, { round, participants }: Decide): Vote {
  // A leader of an intervening term may have told a participant that the round is aborted.
  if (round.term !== state.entryTerm) return 'changed';
  if (state.locks.find(round)?.progress?.isComplete !== true) return 'changed';
  state.rounds.commit(state.batch, { round, participants, parts: [] }, state.logTimeMs);
  return 'valid';
}

function* finishPiece(
  state: WorkingState,
  { round, decision }: Finish,
  piece: Piece | undefined,
): ApplySteps<void> {
  const { rounds, batch } = state;
  const prepared = state.locks.find(round);
  if (prepared?.progress === undefined) return;
  const progress = { ...prepared.progress };
  // A committed round lacks pieces only if a forced recovery has lost them.
  if (!prepared.isFinishing && (decision === 'aborted' || !progress.isComplete)) {
    rounds.finish(batch, prepared, 'aborted');
    raiseToFloor(state, prepared.slots);
    return;
  }
  if (piece === undefined) throw new Error('a piece of a staged round is missing from the engine');
  if (piece.newElements !== undefined) {
    const { slot } = piece.newElements;
    state.addNewElements(slot, unpackNewElements(piece.newElements, state.nextChange(slot)));
  }
  for (const part of piece.parts)
    yield* applyPart(state, part, prepared.preparedAtMs, piece.keptCollections);
  progress.appliedPieces++;
  rounds.advance(batch, { ...prepared, progress, isFinishing: true }, piece.parts);
  const isLast = progress.appliedPieces === progress.storedPieces;
  state.events?.addMark({ kind: 'piece', round: formatRoundId(round), isLast });
  if (!isLast) return;
  rounds.finish(batch, prepared, 'committed');
  raiseToFloor(state, prepared.slots);
}
