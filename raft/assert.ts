/**
 * Assertions of the Raft core. A failed assertion means that the state of this replica can no longer be
 * trusted, so the driver stops the process without sending further messages.
 */

/** Signals a local bug; remote input never causes it. The message states the rule and the offending values. */
export class RaftInvariantError extends Error {
  override readonly name = 'RaftInvariantError';
}

/**
 * Throws RaftInvariantError unless `condition` holds. `message` is only called on failure, so that
 * the hot path builds no text.
 */
export function assert(condition: boolean, message: () => string): asserts condition {
  if (!condition) throw new RaftInvariantError(message());
}

/** Marks the end of an exhaustive `switch`: the call compiles only if every case is handled. */
export function assertNever(value: never): never {
  throw new RaftInvariantError(`unreachable: ${String(value)}`);
}
