/** Parses a request to pop from the first of several lists or sorted sets. */
import { parseCountArg, syntaxError, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';

export interface PopRequest<End> {
  readonly keys: readonly Buffer[];
  /** The end from which elements are popped, such as LEFT of a list or MIN of a sorted set. */
  readonly end: End;
  readonly count: number;
}

/** Parses the arguments of LMPOP or ZMPOP. `ends` are the names of the type's two ends. */
export function parseMultiPop<End extends string>(
  args: readonly Buffer[],
  ends: readonly End[],
): PopRequest<End> {
  const keysEnd = parseCountArg(args[0], 1, 'ERR numkeys should be greater than 0') + 1;
  const [endArg, option, countArg, ...rest] = args.slice(keysEnd);
  const end = ends.find((name) => name === toUpperCase(endArg));
  if (end === undefined) throw new CommandError(syntaxError);
  if (option !== undefined && (toUpperCase(option) !== 'COUNT' || countArg === undefined))
    throw new CommandError(syntaxError);
  const count =
    option === undefined ? 1 : parseCountArg(countArg, 1, 'ERR count should be greater than 0');
  if (rest.length > 0) throw new CommandError(syntaxError);
  return { keys: args.slice(1, keysEnd), end, count };
}
