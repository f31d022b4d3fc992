/**
 * Enforces each command's limit on arguments. The parser enforces only the highest one, which is that
 * of bulk commands.
 */
import type { Command, CommandContext } from './command.js';
import type { ApiLimits } from '../../config/limits.js';

interface LimitContext extends Pick<CommandContext, 'features'> {
  readonly store: { readonly limits: ApiLimits };
}

/**
 * Returns the error for a command with too many arguments. A bulk command gets the higher limit only
 * once all nodes are upgraded, because an older leader would execute it without yielding (rule D282).
 */
export function findArgumentCountError(
  command: Command,
  length: number,
  { store, features }: LimitContext,
): string | undefined {
  const limit = store.limits.batchLengthMax;
  if (length <= limit) return undefined;
  const refusal = `ERR number of arguments is over the limit of ${limit} (--batch-length-max)`;
  if (command.kind !== 'slot' || !command.isBulk) return refusal;
  if (features.has('largeCommits')) return undefined;
  return `${refusal}: run quorate cluster upgrade to raise it`;
}
