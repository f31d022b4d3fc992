/** Gives scripts and SORT access to keys that the request did not name. */
import assert from 'node:assert';
import type { UserPermissions } from '../../../auth/access.js';
import { KvError } from '../../../runtime/errors.js';
import { crossSlotError } from '../../../shard/base/shard-errors.js';
import { OutsideSlotError } from '../../../shard/values/key-source.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { JobContext } from '../../definition/command.js';
import { expireDueFields } from '../../../shard/values/field-expiry/expire-fields.js';
import { CommandError } from '../../protocol/errors.js';

/**
 * Calls `keyspace.load`, and expires the keys' due hash fields. In a single-slot job, a key of another
 * slot restarts the job in a round if the client may use any keys, and is a CommandError otherwise.
 */
export function loadKeys(
  keys: readonly Uint8Array[],
  keyspace: TransactionKeyspace,
  job: JobContext | undefined,
): Promise<void> | undefined {
  const rethrow = job?.plainPort?.allowsAnyKeys === true ? rethrowForRound : rethrowForClient;
  const expire = (): Promise<void> | undefined =>
    keyspace.mayHaveDueFields ? expireDueFields(keyspace, keys) : undefined;
  try {
    return keyspace.load(keys)?.then(expire, rethrow) ?? expire();
  } catch (cause) {
    return rethrow(cause);
  }
}

function rethrowForRound(cause: unknown): never {
  if (cause instanceof OutsideSlotError) throw crossSlotError();
  return rethrowForClient(cause);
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

/** Returns the context of a job that reaches beyond its declared keys. Every such job has its user's permissions. */
export function requirePermissions(
  job: JobContext | undefined,
): JobContext & { readonly permissions: UserPermissions } {
  assert(hasPermissions(job), 'a command that loads keys must be defined with `loadsKeys`');
  return job;
}

function hasPermissions(job: JobContext | undefined): job is ReturnType<typeof requirePermissions> {
  return job?.permissions !== undefined;
}

function abbreviate(name: Uint8Array): string {
  return Buffer.from(name.subarray(0, 128)).toString();
}
