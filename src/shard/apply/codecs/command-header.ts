/** Recognises the commands that end an apply batch, without decoding them. */
import { commandKind, formatVersion } from './command-codec.js';

/** Returns whether this is a `hash` command, reading only its first two bytes. */
export function isHashCommand(command: Uint8Array): boolean {
  return command[0] === formatVersion && command[1] === commandKind.hash;
}

/** Returns whether this is a `verify` command, reading only its first two bytes. */
export function isVerifyCommand(command: Uint8Array): boolean {
  return command[0] === formatVersion && command[1] === commandKind.verify;
}

/** Returns whether this is a `flush` command, reading only its first two bytes. */
export function isFlushCommand(command: Uint8Array): boolean {
  return command[0] === formatVersion && command[1] === commandKind.flush;
}

/** Returns whether this command may stage or apply part of a large commit, reading only its first two bytes. */
export function isPieceCommand(command: Uint8Array): boolean {
  const kind = command[0] === formatVersion && command[1];
  return kind === commandKind.stage || kind === commandKind.finishPiece;
}

/** Returns whether this is a `recount` command, reading only its first two bytes. */
export function isRecountCommand(command: Uint8Array): boolean {
  return command[0] === formatVersion && command[1] === commandKind.recount;
}
