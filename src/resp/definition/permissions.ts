/**
 * Checks a user's permissions (RBAC) against the permission that a Redis command's definition
 * requires.
 */
import type { UserPermissions } from '../../auth/access.js';
import { noBytes } from '../../runtime/bytes.js';
import { getDatabasePrefix, toStoredKey } from '../../slots/databases.js';
import { toKvError } from '../../wire/status.js';
import type { ClientState } from '../clients/client-state.js';
import type { Argv } from '../protocol/arguments.js';
import {
  extractKeys,
  parseSubcommandName,
  type Command,
  type CommandPermission,
} from './command.js';
import { kvErrorToReply } from '../protocol/errors.js';

/** The options that compare a key's value, or its digest, with their argument. */
export const valueConditions: readonly string[] = ['IFEQ', 'IFNE', 'IFDEQ', 'IFDNE'];

/** Options that make the reply of a write depend on stored data, so that the user also needs read permission. */
const revealingOptions: ReadonlySet<string> = new Set([
  'GET',
  'NX',
  'XX',
  'GT',
  'LT',
  'CH',
  'INCR',
  ...valueConditions,
]);

/** Returns the permission that the command needs with this subcommand and these options. */
function resolvePermission(command: Command, argv: Argv): CommandPermission {
  const { permission, subcommandPermissions, revealingOptionsIndex } = command;
  if (
    revealingOptionsIndex !== undefined &&
    argv.slice(revealingOptionsIndex).some(isRevealingOption)
  )
    return 'readWrite';
  return subcommandPermissions?.get(parseSubcommandName(argv)) ?? permission;
}

function isRevealingOption(arg: Buffer): boolean {
  return arg.length <= 5 && revealingOptions.has(arg.toString('latin1').toUpperCase());
}

/**
 * Throws KvError if the user lacks a permission that the command needs. Permissions apply to stored
 * keys, which start with the prefix of their database. Channels belong to no database.
 */
export function checkPermission(
  access: Pick<UserPermissions, 'require' | 'requireKey'>,
  command: Command,
  argv: readonly Buffer[],
  database = 0,
): void {
  const permission = resolvePermission(command, argv);
  switch (permission) {
    case 'open':
    case 'user':
      return;
    case 'operate':
      access.require('operate');
      return;
    case 'monitor':
      access.require('operate');
      access.requireKey('read', noBytes);
      return;
    case 'readAll':
    case 'writeAll':
      access.requireKey(permission === 'readAll' ? 'read' : 'write', noBytes);
      return;
    case 'readDatabase':
      access.requireKey('read', getDatabasePrefix(database));
      return;
    case 'writeDatabase':
      access.requireKey('write', getDatabasePrefix(database));
      return;
    case 'readPrefix':
      for (const prefix of command.findPrefixes?.(argv.slice(1), database) ?? [noBytes])
        access.requireKey('read', prefix);
      return;
    case 'publish':
      access.requireKey('write', argv[1] ?? noBytes);
      return;
    default:
  }
  const accessByPosition = keyAccessByPermission[permission];
  const checked = command.kind === 'slot' ? command.findCheckedKeys?.(argv, database) : undefined;
  for (const [index, key] of (checked ?? extractKeys(command, argv)).entries())
    for (const needed of index === 0 ? accessByPosition.first : accessByPosition.others)
      access.requireKey(needed, toStoredKey(database, key));
}

/** Returns whether `checkPermission` would pass, without reporting a denial. */
export function hasPermission(
  access: UserPermissions,
  command: Command,
  argv: Argv,
  database: number,
): boolean {
  let isAllowed = true;
  const probe: Parameters<typeof checkPermission>[0] = {
    require: (permission) => {
      isAllowed &&= permission !== 'node' && access.has(permission);
    },
    requireKey: (permission, key) => {
      isAllowed &&= access.covers(permission, key);
    },
  };
  checkPermission(probe, command, argv, database);
  return isAllowed;
}

/**
 * For each kind of command permission, the access needed to the command's first key and to its
 * other keys.
 */
const keyAccessByPermission = {
  read: { first: ['read'], others: ['read'] },
  write: { first: ['write'], others: ['write'] },
  readWrite: { first: ['write', 'read'], others: ['write', 'read'] },
  store: { first: ['write'], others: ['read'] },
  copy: { first: ['read'], others: ['write'] },
  move: { first: ['write', 'read'], others: ['write'] },
} as const;

/**
 * Returns the NOAUTH or NOPERM message if the client may not execute the command, or undefined if
 * it may.
 */
export function findPermissionDenial(
  command: Command,
  argv: readonly Buffer[],
  { login, database }: Pick<ClientState, 'login' | 'database'>,
): string | undefined {
  if (!login.isRequired || command.permission === 'open') return undefined;
  try {
    const access = login.getPermissions();
    if (access !== undefined) checkPermission(access, command, argv, database);
    return undefined;
  } catch (cause) {
    const reply = kvErrorToReply(toKvError(cause), true);
    return reply.kind === 'error' ? reply.text : undefined;
  }
}
