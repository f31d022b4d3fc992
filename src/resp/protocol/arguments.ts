/** Numbers among the words of a command, with Redis' errors for what is none. */
import { CommandError } from '../command.js';

export const syntaxError = 'ERR syntax error';
export const notInteger = 'ERR value is not an integer or out of range';
export const notFloat = 'ERR value is not a valid float';

const [longMin, longMax] = [-(2n ** 63n), 2n ** 63n - 1n];

/** A 64-bit integer, written without needless signs and zeros; undefined: it is none. */
export function parseLong(text: string): bigint | undefined {
  if (!/^(0|-?[1-9]\d{0,18})$/.test(text)) return undefined;
  const value = BigInt(text);
  return value < longMin || value > longMax ? undefined : value;
}

export function isLong(value: bigint): boolean {
  return value >= longMin && value <= longMax;
}

/** A 64-bit integer. `problem`: the reply if it is none. */
export function longIn(word: Buffer | undefined, problem = notInteger): bigint {
  const value = parseLong(word?.toString('latin1') ?? '');
  if (value === undefined) throw new CommandError(problem);
  return value;
}

/** A 64-bit integer as a number: a count, or a place. Beyond 2^53 it is rounded. */
export function integerIn(word: Buffer | undefined, problem = notInteger): number {
  return Number(longIn(word, problem));
}

/** A number of at least `least`. `problem`: the reply if it is lower, or none. */
export function countIn(word: Buffer | undefined, least: number, problem: string): number {
  const count = integerIn(word, problem);
  if (count >= least) return count;
  throw new CommandError(problem);
}

/** A number with fractions, or `inf`. `problem`: the reply if it is none. */
export function floatIn(word: Buffer | undefined, problem = notFloat): number {
  const text = word?.toString('latin1').toLowerCase() ?? '';
  const infinite = /^([+-]?)inf(inity)?$/.exec(text);
  if (infinite !== null) return infinite[1] === '-' ? -Infinity : Infinity;
  const value = Number(text);
  // Number reads blanks and 0b1, too.
  if (!/^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/.test(text) || !Number.isFinite(value))
    throw new CommandError(problem);
  return value;
}

/** A timeout in seconds as ms; 0 means no end. */
export function timeoutIn(word: Buffer | undefined): number {
  const ms = Math.ceil(floatIn(word, 'ERR timeout is not a float or out of range') * 1000);
  if (ms < 0 || ms >= 2 ** 63) throw new CommandError('ERR timeout is negative');
  return ms === 0 ? Infinity : ms;
}

/** A word as it is compared with names of options. */
export function upper(word: Buffer | undefined): string {
  return word?.toString('latin1').toUpperCase() ?? '';
}

/**
 * `keysIn` of a command that names the number of its keys before them, in the word at place `at`. With a wrong number
 * the word behind it counts as a key: the leader of its slot answers with the error.
 */
export const keysBehindCount =
  (at: number) =>
  (words: readonly Buffer[]): readonly Buffer[] => {
    const count = Number(parseLong(words[at]?.toString('latin1') ?? '') ?? 0);
    return words.slice(at + 1, at + 1 + Math.max(1, count));
  };

/** The same for commands that may have no keys. */
export const anyKeysBehindCount =
  (at: number) =>
  (words: readonly Buffer[]): readonly Buffer[] =>
    words[at]?.toString('latin1') === '0' ? [] : keysBehindCount(at)(words);

/** The error for too few or too many words. `command`: with its subcommand, as in `config|get`. */
export function wrongNumber(command: string): CommandError {
  return new CommandError(`ERR wrong number of arguments for '${command}' command`);
}

export function unknownAction(action: Buffer | undefined, remedy: string): CommandError {
  const name = action?.toString('latin1').slice(0, 128) ?? '';
  return new CommandError(`ERR unknown subcommand '${name}'. Try ${remedy}.`);
}

/** Returns whether the arguments of a FLUSH command are valid: none, SYNC or ASYNC. */
export const isFlushMode = (words: readonly Buffer[]): boolean =>
  words.length === 0 || (words.length === 1 && ['ASYNC', 'SYNC'].includes(upper(words[0])));
