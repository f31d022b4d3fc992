/** Gives scripts and SORT access to the keys of their slot that the request did not name. */
import { KvError } from '../../../errors.js';
import { OutsideSlotError } from '../../../shard/values/key-source.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { CommandError } from '../../command.js';

/** Calls `keyspace.load`, and reports a key of another slot as a CommandError. */
export function loadKeys(
  keys: readonly Uint8Array[],
  keyspace: TransactionKeyspace,
): Promise<void> | undefined {
  try {
    return keyspace.load(keys)?.catch(rethrowForClient);
  } catch (cause) {
    return rethrowForClient(cause);
  }
}

/** Rethrows an error, as a CommandError if it is the client's mistake and leaves the job intact. */
export function rethrowForClient(cause: unknown): never {
  if (cause instanceof OutsideSlotError)
    throw new CommandError(
      `ERR the key '${abbreviate(cause.key)}' is not in the slot of the other keys: give all keys one hash tag and pin none alone, or use a numbered database (SELECT 1 on the plain port)`,
    );
  if (!(cause instanceof KvError)) throw cause;
  if (cause.code === 'KV_FORBIDDEN') throw new CommandError(`NOPERM ${cause.message}`);
  throw cause.code === 'KV_INVALID' ? new CommandError(`ERR ${cause.message}`) : cause;
}

/** Creates the error for a job that a node of release 0.2.0 forwarded, without its permissions. */
export function permissionsUnknownError(what: string): CommandError {
  return new CommandError(
    `ERR ${what} is not available through a node of an older version: upgrade all nodes`,
  );
}

export function abbreviate(name: Uint8Array): string {
  return Buffer.from(name.subarray(0, 128)).toString();
}
