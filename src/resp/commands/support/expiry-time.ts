/** Moments of expiry among the words of a command. */
import { isLong, longIn } from '../../protocol/arguments.js';
import { CommandError } from '../../command.js';

/** Seconds or milliseconds, from now on or since 1970. */
export type TimeForm = 'EX' | 'PX' | 'EXAT' | 'PXAT';

interface MomentOptions {
  readonly form: TimeForm;
  readonly nowMs: number;
  /** Name of the command, for the error. */
  readonly command: string;
}

/** A moment in ms since 1970. It is never 0, which stands for no expiry. */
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

/** The same for commands that take no moment of the past: 0 and less is a mistake. */
export function laterMomentIn(word: Buffer | undefined, options: MomentOptions): number {
  if (longIn(word) <= 0n) throw invalid(options.command);
  return momentIn(word, options);
}

function invalid(command: string): CommandError {
  return new CommandError(`ERR invalid expire time in '${command}' command`);
}
