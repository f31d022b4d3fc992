/** Builds the log entries of two-phase commit. */
import { beginCommand, commandKind } from '../codecs/command-codec.js';
import { writeCommit, writeFinish, writeRoundId, writeShards } from './part-codec.js';
import type { Commit, Finish, RoundId } from './part.js';
import { writeStage } from './stage-codec.js';
import type { Decide, Stage } from './stage.js';

/** Combines prepares that `encodePrepare` has encoded. Each gets its own vote. */
export function encodePrepareCommand(
  prepares: readonly Uint8Array[],
  logTimeMs: number,
): Uint8Array {
  const writer = beginCommand(commandKind.prepare, logTimeMs);
  writer.u32(prepares.length);
  for (const prepare of prepares) writer.raw(prepare);
  return writer.finish();
}

/** Throws RangeError for parts that no replica could apply. */
export function encodeCommitCommand(commit: Commit, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.commit, logTimeMs);
  writeCommit(writer, commit);
  return writer.finish();
}

export function encodeFinishCommand(finishes: readonly Finish[], logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.finish, logTimeMs);
  writer.u32(finishes.length);
  for (const finish of finishes) writeFinish(writer, finish);
  return writer.finish();
}

/** Deletes the decision records of rounds that every participant has finished. */
export function encodeForgetCommand(rounds: readonly RoundId[], logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.forget, logTimeMs);
  writer.u32(rounds.length);
  for (const round of rounds) writeRoundId(writer, round);
  return writer.finish();
}

/** Throws RangeError for parts that no replica could apply. */
export function encodeStageCommand(stage: Stage, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.stage, logTimeMs);
  writeStage(writer, stage);
  return writer.finish();
}

export function encodeDecideCommand(
  { round, participants }: Decide,
  logTimeMs: number,
): Uint8Array {
  const writer = beginCommand(commandKind.decide, logTimeMs);
  writeRoundId(writer, round);
  writeShards(writer, participants);
  return writer.finish();
}

export function encodeFinishPieceCommand(finish: Finish, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.finishPiece, logTimeMs);
  writeFinish(writer, finish);
  return writer.finish();
}
