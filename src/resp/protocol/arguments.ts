/**
 * Parses the arguments of Redis commands, and throws Redis' own error messages for invalid ones.
 */
import { CommandError } from './errors.js';

/** The command's name, followed by its arguments. A list without the name is called `args`. */
export type Argv = readonly Buffer[];

export const syntaxError = 'ERR syntax error';
export const notIntegerError = 'ERR value is not an integer or out of range';
export const notFloatError = 'ERR value is not a valid float';

const longMin = -(2n ** 63n);
const longMax = 2n ** 63n - 1n;

/**
 * Parses a signed 64-bit integer in canonical form, without a plus sign or leading zeros. Returns
 * undefined for any other text.
 */
export function parseLong(text: string): bigint | undefined {
  if (!/^(0|-?[1-9]\d{0,18})$/.test(text)) return undefined;
  const value = BigInt(text);
  return value < longMin || value > longMax ? undefined : value;
}

export function fitsInLong(value: bigint): boolean {
  return value >= longMin && value <= longMax;
}

/**
 * Parses a signed 64-bit integer argument. Throws CommandError with `errorMessage` if the argument
 * is invalid.
 */
export function parseLongArg(arg: Buffer | undefined, errorMessage = notIntegerError): bigint {
  const value = parseLong(arg?.toString('latin1') ?? '');
  if (value === undefined) throw new CommandError(errorMessage);
  return value;
}

/**
 * Parses a 64-bit integer argument, such as a count or an index, to a number. Values beyond 2^53
 * are rounded.
 */
export function parseIntegerArg(arg: Buffer | undefined, errorMessage = notIntegerError): number {
  const text = arg?.toString('latin1') ?? '';
  // Up to 15 digits are exact as a number, and need no BigInt.
  return /^(0|-?[1-9]\d{0,14})$/.test(text)
    ? Number(text)
    : Number(parseLongArg(arg, errorMessage));
}

/**
 * Parses an integer argument of at least `min`. Throws CommandError with `errorMessage` if the
 * argument is smaller or invalid.
 */
export function parseCountArg(arg: Buffer | undefined, min: number, errorMessage: string): number {
  const count = parseIntegerArg(arg, errorMessage);
  if (count >= min) return count;
  throw new CommandError(errorMessage);
}

/**
 * Parses a floating-point argument, which may be `inf`. Throws CommandError with `errorMessage` if
 * the argument is invalid.
 */
export function parseFloatArg(arg: Buffer | undefined, errorMessage = notFloatError): number {
  const text = arg?.toString('latin1').toLowerCase() ?? '';
  const infinite = /^([+-]?)inf(inity)?$/.exec(text);
  if (infinite !== null) return infinite[1] === '-' ? -Infinity : Infinity;
  const value = Number(text);
  // `Number()` alone is too lenient, because it also accepts whitespace and literals such as 0b1.
  if (!/^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/.test(text) || !Number.isFinite(value))
    throw new CommandError(errorMessage);
  return value;
}

/**
 * Parses a timeout in seconds, and returns it in milliseconds. A timeout of 0 means forever, and
 * gives Infinity.
 */
export function parseTimeoutArg(arg: Buffer | undefined): number {
  const ms = Math.ceil(parseFloatArg(arg, 'ERR timeout is not a float or out of range') * 1000);
  if (ms < 0 || ms >= 2 ** 63) throw new CommandError('ERR timeout is negative');
  return ms === 0 ? Infinity : ms;
}

/** Returns an argument in upper case, for comparison with the names of options and subcommands. */
export function toUpperCase(arg: Buffer | undefined): string {
  return arg?.toString('latin1').toUpperCase() ?? '';
}

/**
 * Creates the `findKeys` function of a command that has `numkeys key [key ...]` at the given index.
 * If numkeys is invalid, the next argument counts as a key, and the leader of its slot replies with
 * the error.
 */
export const findKeysAfterCount =
  (countIndex: number) =>
  (argv: readonly Buffer[]): readonly Buffer[] => {
    const count = Number(parseLong(argv[countIndex]?.toString('latin1') ?? '') ?? 0);
    return argv.slice(countIndex + 1, countIndex + 1 + Math.max(1, count));
  };

/** Works like `findKeysAfterCount`, for commands such as EVAL whose numkeys may be 0. */
export const findOptionalKeysAfterCount =
  (countIndex: number) =>
  (argv: readonly Buffer[]): readonly Buffer[] =>
    argv[countIndex]?.toString('latin1') === '0' ? [] : findKeysAfterCount(countIndex)(argv);

/**
 * Creates Redis' error for a wrong number of arguments. A subcommand is named as in `config|get`.
 */
export function arityError(command: string): CommandError {
  return new CommandError(`ERR wrong number of arguments for '${command}' command`);
}

export function unknownSubcommandError(
  subcommand: Buffer | undefined,
  remedy: string,
): CommandError {
  const name = subcommand?.toString('latin1').slice(0, 128) ?? '';
  return new CommandError(`ERR unknown subcommand '${name}'. Try ${remedy}.`);
}

/** Returns whether the arguments of a FLUSH command are valid: none, SYNC or ASYNC. */
export const areValidFlushArgs = (args: readonly Buffer[]): boolean =>
  args.length === 0 || (args.length === 1 && ['ASYNC', 'SYNC'].includes(toUpperCase(args[0])));
