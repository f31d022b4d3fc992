/**
 * Enforces each command's limit on the size of an argument. The parser enforces only the highest one,
 * which is that of a string. A key or an element must fit one record.
 */
import type { ValueLimits } from '../../config/limits.js';
import type { Argv } from '../protocol/arguments.js';
import { extractKeys, type Command } from './command.js';

/** Returns the error for a command with an argument that is too long. */
export function findArgumentSizeError(
  command: Command,
  argv: Argv,
  { valueBytesMax }: ValueLimits,
): string | undefined {
  const isLarge = ({ length }: Buffer): boolean => length > valueBytesMax;
  if (!argv.some(isLarge)) return undefined;
  // The first argument is a key, a channel or the source of a script.
  const names = [...argv.slice(1, 2), ...extractKeys(command, argv)];
  if (takesLargeStrings(command) && !names.some(isLarge)) return undefined;
  return `ERR length of an argument in bytes is over the limit of ${valueBytesMax} (--value-bytes-max)`;
}

function takesLargeStrings({ kind, group, name, publishes }: Command): boolean {
  if (kind !== 'slot') return publishes;
  return group === 'string' || group === 'scripting' || name === 'restore';
}
