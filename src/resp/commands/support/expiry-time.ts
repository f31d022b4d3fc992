/** Parses the expiry times in the arguments of commands such as SET and EXPIRE. */
import { isLong, longIn } from '../../protocol/arguments.js';
import { CommandError } from '../../command.js';

/**
 * The format of an expiry time: seconds (EX) or milliseconds (PX), relative to now or as Unix time
 * (AT).
 */
export type TimeForm = 'EX' | 'PX' | 'EXAT' | 'PXAT';

interface MomentOptions {
  readonly form: TimeForm;
  readonly nowMs: number;
  /** The name of the command, which appears in the error message. */
  readonly command: string;
}

/**
 * Parses an expiry time to Unix milliseconds. The result is at least 1, because 0 means no expiry.
 */
export function momentIn(
  word: Buffer | undefined,
  { form, nowMs, command }: MomentOptions,
): number {
  const value = longIn(word);
  const ms = form.startsWith('EX') ? value * 1000n : value;
  const moment = form.endsWith('AT') ? ms : ms + BigInt(nowMs);
  if (!isLong(ms) || !isLong(moment)) throw invalid(command);
  return Math.min(Math.max(1, Number(moment)), Number.MAX_SAFE_INTEGER);
}

/** Parses an expiry time for commands such as SETEX, which reject an argument of 0 or less. */
export function laterMomentIn(word: Buffer | undefined, options: MomentOptions): number {
  if (longIn(word) <= 0n) throw invalid(options.command);
  return momentIn(word, options);
}

function invalid(command: string): CommandError {
  return new CommandError(`ERR invalid expire time in '${command}' command`);
}
