/** Parses the MATCH, COUNT and TYPE options of SCAN, HSCAN, SSCAN and ZSCAN. */
import { integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError } from '../../command.js';
import { Glob } from '../../protocol/glob.js';

const countDefault = 10;
/** A pattern may be as long as the longest key. */
const patternBytesMax = 4096;
const everything = new Glob(Buffer.from('*'));

export interface ScanOptions {
  readonly glob: Glob;
  readonly count: number;
  /** The TYPE filter in lower case, or undefined to match all types. */
  readonly type: string | undefined;
}

export function globOf(pattern: Buffer): Glob {
  checkPattern(pattern);
  return new Glob(pattern);
}

/**
 * Throws CommandError if a pattern is too long. A compiled pattern takes hundreds of bytes of
 * memory per byte of source.
 */
export function checkPattern(pattern: Buffer): void {
  if (pattern.byteLength > patternBytesMax)
    throw new CommandError(`ERR pattern is over the limit of ${patternBytesMax} bytes`);
}

export function scanOptions(words: readonly Buffer[], areKeys: boolean): ScanOptions {
  let [glob, count, type] = [everything, countDefault, undefined as string | undefined];
  for (let at = 0; at < words.length; at += 2) {
    const [name, value] = [upper(words[at]), words[at + 1]];
    if (value === undefined) throw new CommandError(syntaxError);
    if (name === 'MATCH') glob = globOf(value);
    else if (name === 'TYPE' && areKeys) type = value.toString('latin1').toLowerCase();
    else if (name === 'COUNT') {
      count = integerIn(value);
      if (count < 1) throw new CommandError(syntaxError);
    } else throw new CommandError(syntaxError);
  }
  return { glob, count, type };
}
