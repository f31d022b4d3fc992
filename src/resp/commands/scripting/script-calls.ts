/**
 * Executes the commands that a script calls. Each call is checked against the permissions of the
 * script's user, and then loads its keys. For example, a user who may write only `a:*`
 * cannot reach `b:1` by building that name in Lua.
 */
import { allPermissions } from '../../../auth/access.js';
import { checkKey } from '../../../router/messages/convert.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { getDatabasePrefix } from '../../../slots/databases.js';
import {
  extractKeys,
  matchesArity,
  type Command,
  type JobContext,
} from '../../definition/command.js';
import type { Argv } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { loadKeys, requirePermissions, rethrowForClient } from '../support/undeclared-keys.js';
import { countKeyLookups } from '../../definition/key-lookups.js';
import { sampleKeys } from '../../definition/key-samples.js';
import { checkPermission, hasPermission } from '../../definition/permissions.js';
import type { Reply } from '../../protocol/reply.js';

export interface CallScope {
  /** The keys that the script declared. */
  readonly keys: readonly Buffer[];
  readonly isReadOnly: boolean;
  /** Holds the values of the keys, and buffers the script's writes. */
  readonly keyspace: TransactionKeyspace;
  readonly job: JobContext | undefined;
  /** Looks up a command that the script calls, by its lower-case name. */
  readonly findCommand: (name: string) => Command | undefined;
}

/**
 * Executes `redis.call`. CommandError and WrongTypeError become Lua errors; any other exception
 * must stop the script.
 */
export function callCommand(argv: Argv, scope: CallScope): Awaitable<Reply> {
  const { keyspace, job } = scope;
  const command = resolveCall(argv, scope, 'ERR Unknown Redis command called from script');
  if (!matchesArity(command, argv))
    throw new CommandError('ERR Wrong number of args calling Redis command from script');
  if (command.forbiddenInScripts)
    throw new CommandError('ERR This Redis command is not allowed from script');
  const execute = command.kind === 'slot' ? command.execute : command.executeInScript;
  if (execute === undefined)
    throw new CommandError(
      `ERR the command '${command.name}' is not available in scripts: send it on its own`,
    );
  if (scope.isReadOnly && (command.flags.includes('write') || command.publishes))
    throw new CommandError('ERR Write commands are not allowed from read-only scripts.');
  const keys = extractKeys(command, argv);
  const { permissions, limits } = requirePermissions(job);
  try {
    if (permissions !== allPermissions)
      checkPermission(permissions, command, argv, keyspace.database);
    const lengthMax = limits.keyBytesMax - getDatabasePrefix(keyspace.database).length;
    for (const key of keys)
      if ((key.length === 0 || key.length > lengthMax) && !mayNameInvalidKey(command, key, scope))
        checkKey(keyspace.toStoredKey(key), limits);
  } catch (cause) {
    rethrowForClient(cause);
  }
  if (job !== undefined) sampleKeys(job.samples, command, keys, keyspace.database);
  if (command.flags.includes('readonly')) job?.scriptReads?.add(keys, keyspace.database);
  const args = argv.slice(1);
  const run = (): Awaitable<Reply> => {
    keyspace.useTimeOf?.(keys[0], command.group === 'stream');
    const counting = countKeyLookups(command, argv, keyspace);
    if (command.flags.includes('write')) keyspace.rejectLeases(() => keys);
    return counting?.then(() => execute(args, keyspace, job)) ?? execute(args, keyspace, job);
  };
  return loadKeys(keys, keyspace, job)?.then(run) ?? run();
}

/**
 * Returns whether a call may name an empty or oversized key, which it then finds absent. An oversized
 * key must be declared, so that the size of the request limits that of the read set.
 */
function mayNameInvalidKey({ flags }: Command, key: Buffer, { keys }: CallScope): boolean {
  return flags.includes('readonly') && (key.length === 0 || keys.some((each) => each.equals(key)));
}

/** Answers `redis.acl_check_cmd`. Throws CommandError for an unknown command. */
export function mayCallCommand(argv: Argv, scope: CallScope): boolean {
  const command = resolveCall(argv, scope, 'ERR Invalid command passed to redis.acl_check_cmd()');
  const { permissions } = requirePermissions(scope.job);
  return hasPermission(permissions, command, argv, scope.keyspace.database);
}

function resolveCall(argv: Argv, { findCommand }: CallScope, unknownMessage: string): Command {
  const [name] = argv;
  if (name === undefined)
    throw new CommandError('ERR Please specify at least one argument for this redis lib call');
  const command = findCommand(name.toString('latin1').toLowerCase());
  if (command === undefined) throw new CommandError(unknownMessage);
  return command;
}
