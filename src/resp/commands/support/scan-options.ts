/** MATCH, COUNT and TYPE behind the cursor of SCAN, HSCAN, SSCAN and ZSCAN. */
import { integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError } from '../../command.js';
import { Glob } from '../../protocol/glob.js';

const countDefault = 10;
/** As long as a key may be. */
const patternBytesMax = 4096;
const everything = new Glob(Buffer.from('*'));

export interface ScanOptions {
  readonly glob: Glob;
  readonly count: number;
  /** The type of keys, in lower case; undefined: any. */
  readonly type: string | undefined;
}

export function globOf(pattern: Buffer): Glob {
  checkPattern(pattern);
  return new Glob(pattern);
}

/** Throws CommandError for a long pattern, because a compiled one takes hundreds of bytes for each of its own. */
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
