/** Parses the MATCH, COUNT, TYPE and NOVALUES options of SCAN, HSCAN, SSCAN and ZSCAN. */
import { parseIntegerArg, syntaxError, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { Glob } from '../../protocol/glob.js';

const defaultScanCount = 10;
/** A pattern may be as long as the longest key. */
export const patternBytesMax = 4096;
const matchAllGlob = new Glob(Buffer.from('*'));

export interface ScanOptions {
  /** The compiled MATCH pattern. */
  readonly glob: Glob;
  /** The COUNT option: the approximate number of elements per page. */
  readonly count: number;
  /** The TYPE filter in lower case, or undefined to match all types. */
  readonly type: string | undefined;
  /** True for HSCAN with NOVALUES. */
  readonly omitsValues: boolean;
}

export function compileGlob(pattern: Buffer): Glob {
  checkPatternLength(pattern);
  return new Glob(pattern);
}

/**
 * Throws CommandError if a pattern is too long. A compiled pattern takes 32 bytes of
 * memory per byte of source.
 */
export function checkPatternLength(pattern: Buffer): void {
  if (pattern.byteLength > patternBytesMax)
    throw new CommandError(`ERR pattern is over the limit of ${patternBytesMax} bytes`);
}

export function parseScanOptions(
  args: readonly Buffer[],
  scanned: 'keys' | 'hash' | 'set' | 'zset',
): ScanOptions {
  let pattern: Buffer | undefined;
  let [count, type] = [defaultScanCount, undefined as string | undefined];
  let omitsValues = false;
  for (let index = 0; index < args.length; index++) {
    const name = toUpperCase(args[index]);
    if (name === 'NOVALUES') {
      if (scanned !== 'hash')
        throw new CommandError('ERR NOVALUES option can only be used in HSCAN');
      omitsValues = true;
      continue;
    }
    const value = args[++index];
    if (value === undefined) throw new CommandError(syntaxError);
    if (name === 'MATCH') pattern = value;
    else if (name === 'TYPE' && scanned === 'keys') type = value.toString('latin1').toLowerCase();
    else if (name === 'COUNT') {
      count = parseIntegerArg(value);
      if (count < 1) throw new CommandError(syntaxError);
    } else throw new CommandError(syntaxError);
  }
  return {
    glob: pattern === undefined ? matchAllGlob : compileGlob(pattern),
    count,
    type,
    omitsValues,
  };
}
