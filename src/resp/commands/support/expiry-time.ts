/** Parses the expiry times in the arguments of commands such as SET and EXPIRE. */
import { fitsInLong, parseLongArg } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';

/**
 * The format of an expiry time: seconds (EX) or milliseconds (PX), relative to now or as Unix time
 * (AT).
 */
export type ExpiryFormat = 'EX' | 'PX' | 'EXAT' | 'PXAT';

/**
 * For each option of EXPIRE, decides whether the new expiry time applies. `old` is 0 if the key has
 * no expiry.
 */
export const expireConditions: Readonly<
  Record<string, (expiresAtMs: number, old: number) => boolean>
> = {
  NX: (_, old) => old === 0,
  XX: (_, old) => old !== 0,
  GT: (expiresAtMs, old) => old !== 0 && expiresAtMs > old,
  LT: (expiresAtMs, old) => old === 0 || expiresAtMs < old,
};

export interface ExpiryOptions {
  readonly form: ExpiryFormat;
  readonly nowMs: number;
  /** The name of the command, which appears in the error message. */
  readonly command: string;
}

/**
 * Parses an expiry time to Unix milliseconds. The result is at least 1, because 0 means no expiry.
 */
export function parseExpiryTime(
  arg: Buffer | undefined,
  { form, nowMs, command }: ExpiryOptions,
): number {
  const value = parseLongArg(arg);
  const ms = form.startsWith('EX') ? value * 1000n : value;
  const expiresAtMs = form.endsWith('AT') ? ms : ms + BigInt(nowMs);
  if (!fitsInLong(ms) || !fitsInLong(expiresAtMs)) throw invalidExpiryError(command);
  return Math.min(Math.max(1, Number(expiresAtMs)), Number.MAX_SAFE_INTEGER);
}

/** Parses an expiry time for commands such as SETEX, which reject an argument of 0 or less. */
export function parsePositiveExpiryTime(arg: Buffer | undefined, options: ExpiryOptions): number {
  if (parseLongArg(arg) <= 0n) throw invalidExpiryError(options.command);
  return parseExpiryTime(arg, options);
}

export function invalidExpiryError(command: string): CommandError {
  return new CommandError(`ERR invalid expire time in '${command}' command`);
}
