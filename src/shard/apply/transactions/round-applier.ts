/**
 * Applies the four commands of two-phase commit. For a transfer from shard 1 to shard 2, shard 2
 * applies `prepare`, shard 1 `commit`, shard 2 `finish`, and shard 1 `forget`.
 */
import type { ApplySteps } from '../apply-steps.js';
import { raiseToFloor } from '../commands/apply-floor.js';
import type { WorkingState } from '../state/working-state.js';
import { applyPart, isPartValid } from './part-applier.js';
import type { DecodedPrepare, RoundCommand } from './part-codec.js';
import type { Commit, Finish, Part, Vote } from './part.js';

/** Returns the vote on each prepare, or on the commit. */
export function* applyRoundCommand(
  state: WorkingState,
  command: RoundCommand,
): ApplySteps<readonly Vote[]> {
  state.hasLevel4Records = true;
  state.hasLevel5Records = true;
  const votes: Vote[] = [];
  switch (command.kind) {
    case 'prepare':
      for (const each of command.prepares) votes.push(yield* applyPrepare(state, each));
      break;
    case 'commit':
      votes.push(yield* applyCommit(state, command.commit));
      break;
    case 'finish':
      for (const each of command.finishes) yield* applyFinish(state, each);
      break;
    case 'forget':
      for (const round of command.rounds) state.rounds.forget(state.batch, round);
  }
  return votes;
}

function* applyPrepare(state: WorkingState, prepare: DecodedPrepare): ApplySteps<Vote> {
  // A round has one record here, which a second prepare must not replace.
  if (state.locks.find(prepare.round) !== undefined) return 'changed';
  if (!(yield* areValid(state, prepare.parts))) return 'changed';
  state.rounds.prepare(state.batch, prepare, state.logTimeMs);
  return 'valid';
}

function* applyCommit(state: WorkingState, commit: Commit): ApplySteps<Vote> {
  // A leader of an intervening term may have told a participant that the round is aborted.
  if (commit.round.term !== state.entryTerm) return 'changed';
  // A shard without slots may be removed at any time, so it must not gain a decision record.
  if (commit.parts.length === 0) return 'changed';
  if (!(yield* areValid(state, commit.parts))) return 'changed';
  for (const part of commit.parts) yield* applyPart(state, part, state.logTimeMs);
  state.rounds.commit(state.batch, commit, state.logTimeMs);
  return 'valid';
}

/** A finish validates nothing, since the lock has kept its slots as they were prepared. */
function* applyFinish(state: WorkingState, { round, decision }: Finish): ApplySteps<void> {
  const prepared = state.locks.find(round);
  if (prepared === undefined || prepared.progress !== undefined) return;
  if (decision === 'committed')
    for (const part of prepared.parts) yield* applyPart(state, part, prepared.preparedAtMs);
  state.rounds.finish(state.batch, prepared, decision);
  raiseToFloor(state, prepared.slots);
}

function* areValid(state: WorkingState, parts: readonly Part[]): ApplySteps<boolean> {
  for (const part of parts) if (!(yield* isPartValid(state, part))) return false;
  return true;
}
