/**
 * Executes the commands that a script calls. Each call is checked against the permissions of the
 * script's user, and then loads its keys. For example, a user who may write only `a:*`
 * cannot reach `b:1` by building that name in Lua.
 */
import { allPermissions, type UserPermissions } from '../../../auth/access.js';
import { checkKey } from '../../../router/messages/convert.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { getDatabasePrefix } from '../../../slots/databases.js';
import {
  extractKeys,
  matchesArity,
  type Command,
  type JobContext,
  type SlotHandler,
} from '../../definition/command.js';
import type { Argv } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { loadKeys, rethrowForClient } from '../support/undeclared-keys.js';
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
  readonly job: JobContext & { readonly permissions: UserPermissions };
  readonly callees: Callees;
}

/** A command that `redis.call` has named, with its handler and flags looked up in advance. */
interface Callee {
  /** The name as a script has spelled it. */
  readonly spelling: Buffer;
  readonly command: Command;
  /** Undefined if scripts cannot call the command. */
  readonly execute: SlotHandler | undefined;
  readonly isRead: boolean;
  readonly isWrite: boolean;
  readonly isStreamCommand: boolean;
}

/** Looks up commands in a direct-mapped cache, which saves decoding the name of each call. */
export class Callees {
  private readonly cached = Array.from<Callee | undefined>({ length: 1024 });
  private readonly findCommand: (name: string) => Command | undefined;

  /** `findCommand` expects a name in lower case. */
  constructor(findCommand: (name: string) => Command | undefined) {
    this.findCommand = findCommand;
  }

  /** Throws CommandError if the call names no command. */
  find({ 0: name }: Argv, unknownMessage: string): Callee {
    if (name === undefined)
      throw new CommandError('ERR Please specify at least one argument for this redis lib call');
    let index = 0;
    for (let at = Math.min(name.length, 16) - 1; at >= 0; at--)
      index = (31 * index + (name[at] ?? 0)) & (this.cached.length - 1);
    const cached = this.cached[index];
    if (cached !== undefined && haveSameBytes(cached.spelling, name)) return cached;
    const command = this.findCommand(name.toString('latin1').toLowerCase());
    if (command === undefined) throw new CommandError(unknownMessage);
    const execute = command.kind === 'slot' ? command.execute : command.executeInScript;
    return (this.cached[index] = {
      spelling: Buffer.alloc(name.length, name),
      command,
      execute: command.forbiddenInScripts ? undefined : execute,
      isRead: command.flags.includes('readonly'),
      isWrite: command.flags.includes('write'),
      isStreamCommand: command.group === 'stream',
    });
  }
}

/** For a name, this loop is faster than `Buffer.equals`. */
function haveSameBytes(one: Buffer, other: Buffer): boolean {
  let at = 0;
  while (at < one.length && one[at] === other[at]) at++;
  return at === one.length && at === other.length;
}

/**
 * Executes `redis.call`. CommandError and WrongTypeError become Lua errors; any other exception
 * must stop the script.
 */
export function callCommand(argv: Argv, scope: CallScope): Awaitable<Reply> {
  const { keyspace, job } = scope;
  const callee = scope.callees.find(argv, 'ERR Unknown Redis command called from script');
  const { command, execute } = callee;
  if (!matchesArity(command, argv))
    throw new CommandError('ERR Wrong number of args calling Redis command from script');
  if (execute === undefined)
    throw new CommandError(
      command.forbiddenInScripts
        ? 'ERR This Redis command is not allowed from script'
        : `ERR the command '${command.name}' is not available in scripts: send it on its own`,
    );
  if (scope.isReadOnly && (callee.isWrite || command.publishes))
    throw new CommandError('ERR Write commands are not allowed from read-only scripts.');
  const keys = extractKeys(command, argv);
  const { permissions, limits } = job;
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
  sampleKeys(job.samples, command, keys, keyspace.database);
  if (callee.isRead) job.scriptReads?.add(keys, keyspace.database);
  const args = argv.slice(1);
  const run = (): Awaitable<Reply> => {
    keyspace.useTimeOf?.(keys[0], callee.isStreamCommand);
    const counting = callee.isRead ? countKeyLookups(command, argv, keyspace) : undefined;
    if (callee.isWrite) keyspace.rejectLeases(() => keys);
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
export function mayCallCommand(argv: Argv, { callees, job, keyspace }: CallScope): boolean {
  const { command } = callees.find(argv, 'ERR Invalid command passed to redis.acl_check_cmd()');
  return hasPermission(job.permissions, command, argv, keyspace.database);
}
