/**
 * Applies the commands that manage users, roles and tokens (RBAC), and encodes these permissions as
 * engine records. Permissions are kept outside the topology, because every client can read the
 * topology. A change still increments the map version, which tells the other nodes to fetch the new
 * permissions.
 */
import { z } from 'zod';
import type { Rejection, RejectionReason } from './schema.js';
import { rejected } from './effect.js';
import { emptyPermissions, type Permissions, type Role } from '../../auth/permissions.js';
import {
  roleFields,
  tokenFields,
  userFields,
  type PermissionCommand,
} from './permission-schema.js';

export const rolesMax = 1000;
export const usersMax = 10_000;
export const tokensMax = 20_000;
export const prefixesMax = 100;
export const userRolesMax = 100;

/** User and role names have the form of a DNS label, because user names appear in certificates. */
const namePattern = /^[a-z0-9](?:[a-z0-9_-]{0,61}[a-z0-9])?$/;
const nameRuleMessage = 'a name has 1 to 63 characters: a to z, 0 to 9, and inside also - and _';
const base64Pattern = /^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$/;

/**
 * Returns the permissions after applying the command, or a rejection. A no-op returns the same
 * object.
 */
export function changePermissions(
  rights: Permissions,
  command: PermissionCommand,
): Permissions | Rejection {
  switch (command.kind) {
    case 'enableRights':
      return rights.enabled === command.enabled ? rights : { ...rights, enabled: command.enabled };
    case 'setRole': {
      const { kind: _, ...role } = command;
      const problem = validateRole(role);
      if (problem !== undefined) return rejectInvalid(problem);
      return upsertRecord(rights, 'roles', role, ({ name }) => name, rolesMax);
    }
    case 'removeRole':
      return removeRole(rights, command.name);
    case 'setUser':
      return setUser(rights, command.name, command.roles);
    case 'removeUser': {
      const { name } = command;
      if (!hasUser(rights, name)) return rejectUnknown(`user '${name}'`);
      return {
        ...rights,
        users: rights.users.filter((user) => user.name !== name),
        tokens: rights.tokens.filter(({ user }) => user !== name),
      };
    }
    case 'addToken': {
      const { kind: _, ...token } = command;
      if (!hasUser(rights, token.user)) return rejectUnknown(`user '${token.user}'`);
      if (!/^[a-z0-9]{8,32}$/.test(token.id) || !/^[0-9a-f]{64}$/.test(token.hash))
        return rejectInvalid(
          'a token has an id of 8 to 32 letters and digits, and a SHA-256 in hexadecimal',
        );
      return upsertRecord(rights, 'tokens', token, ({ id }) => id, tokensMax);
    }
    case 'removeToken': {
      const tokens = rights.tokens.filter(({ id }) => id !== command.id);
      return tokens.length < rights.tokens.length
        ? { ...rights, tokens }
        : rejectUnknown(`token '${command.id}'`);
    }
  }
}

function validateRole({ name, read, write }: Role): string | undefined {
  if (!namePattern.test(name)) return `'${name}' is no name of a role: ${nameRuleMessage}`;
  if (read.length > prefixesMax || write.length > prefixesMax)
    return `role '${name}' has more than ${prefixesMax} prefixes: use several roles`;
  const invalidPrefix = [...read, ...write].find((prefix) => !base64Pattern.test(prefix));
  return invalidPrefix === undefined ? undefined : `prefix '${invalidPrefix}' is not base64`;
}

function removeRole(rights: Permissions, name: string): Permissions | Rejection {
  const roles = rights.roles.filter((role) => role.name !== name);
  if (roles.length === rights.roles.length) return rejectUnknown(`role '${name}'`);
  const user = rights.users.find((each) => each.roles.includes(name));
  if (user === undefined) return { ...rights, roles };
  return rejected(
    'rightInUse',
    `user '${user.name}' has role '${name}': give it other roles first`,
  );
}

function setUser(
  rights: Permissions,
  name: string,
  roles: readonly string[],
): Permissions | Rejection {
  // The name 'default' is reserved, because Redis clients send it when no user name is configured.
  if (!namePattern.test(name) || name === 'default')
    return rejectInvalid(
      `'${name}' cannot be the name of a user: ${nameRuleMessage}; 'default' is taken`,
    );
  if (roles.length > userRolesMax) return rejectInvalid(`a user has at most ${userRolesMax} roles`);
  const missing = roles.find((role) => !rights.roles.some((each) => each.name === role));
  if (missing !== undefined) return rejectUnknown(`role '${missing}'`);
  return upsertRecord(
    rights,
    'users',
    { name, roles: [...new Set(roles)].toSorted() },
    (user) => user.name,
    usersMax,
  );
}

type PermissionListName = 'roles' | 'users' | 'tokens';

/** Adds a role, user or token, or replaces the existing one with the same name. */
function upsertRecord<K extends PermissionListName>(
  rights: Permissions,
  list: K,
  record: Permissions[K][number],
  getName: (each: Permissions[K][number]) => string,
  countMax: number,
): Permissions | Rejection {
  const records: readonly Permissions[K][number][] = rights[list];
  const same = records.find((each) => getName(each) === getName(record));
  if (JSON.stringify(same) === JSON.stringify(record)) return rights;
  if (same === undefined && records.length >= countMax)
    return rejected('tooManyRights', `there are ${countMax} ${list} already: remove some first`);
  const others = records.filter((each) => each !== same);
  const sorted = [...others, record].toSorted((a, b) => (getName(a) < getName(b) ? -1 : 1));
  return { ...rights, [list]: sorted };
}

const hasUser = ({ users }: Permissions, name: string): boolean =>
  users.some((user) => user.name === name);

const rejectInvalid = (message: string): Rejection => rejected('badRight', message);

function rejectUnknown(what: string): Rejection {
  const reason: RejectionReason = 'unknownRight';
  return rejected(reason, `there is no ${what}: see \`quorate auth list\``);
}

// ---- engine records

/**
 * The key prefix of all permission records. `permissionKeysEnd` is the exclusive end of that key
 * range.
 */
export const permissionKeysStart = 'auth/';
export const permissionKeysEnd = 'auth0';

const headerSchema = z.strictObject({
  format: z.literal(1),
  version: z.number().int(),
  enabled: z.boolean(),
});
const roleSchema = z.strictObject(roleFields);
const userSchema = z.strictObject(userFields);
const tokenSchema = z.strictObject(tokenFields);

/**
 * Returns the engine records that differ between two versions of the permissions. An undefined
 * value means that the record must be deleted.
 */
export function diffPermissionRecords(
  before: Permissions,
  after: Permissions,
): ReadonlyMap<string, string | undefined> {
  if (before === after) return new Map();
  const [old, now] = [encodePermissionRecords(before), encodePermissionRecords(after)];
  const gone = [...old.keys()].filter((name) => !now.has(name));
  const changed = [...now].filter(([name, json]) => old.get(name) !== json);
  return new Map([...gone.map((name) => [name, undefined] as const), ...changed]);
}

/**
 * Encodes the permissions as engine records; there are none before the first change. Fields are
 * listed explicitly, so that their order in the JSON is deterministic.
 */
function encodePermissionRecords({
  version,
  enabled,
  roles,
  users,
  tokens,
}: Permissions): ReadonlyMap<string, string> {
  if (version === 0) return new Map();
  const records: [string, object][] = [
    ['head', { format: 1, version, enabled }],
    ...roles.map(({ name, read, write, backup, operate }): [string, object] => [
      `role/${name}`,
      { name, read, write, backup, operate },
    ]),
    ...users.map(({ name, roles: has }): [string, object] => [
      `user/${name}`,
      { name, roles: has },
    ]),
    ...tokens.map(({ id, user, hash, expiresAtMs }): [string, object] => [
      `token/${id}`,
      { id, user, hash, expiresAtMs },
    ]),
  ];
  return new Map(
    records.map(([name, json]) => [`${permissionKeysStart}${name}`, JSON.stringify(json)]),
  );
}

/** Rebuilds the permissions from their engine records, which must be sorted by key. */
export function decodePermissions(
  records: Iterable<readonly [name: string, text: string]>,
): Permissions {
  let header: Pick<Permissions, 'version' | 'enabled'> = emptyPermissions;
  const [roles, users, tokens]: [
    Role[],
    Permissions['users'][number][],
    Permissions['tokens'][number][],
  ] = [[], [], []];
  for (const [name, json] of records) {
    const value: unknown = JSON.parse(json);
    const kind = name.slice(permissionKeysStart.length).split('/')[0];
    if (kind === 'head') {
      const { version, enabled } = headerSchema.parse(value);
      header = { version, enabled };
    } else if (kind === 'role') roles.push(roleSchema.parse(value));
    else if (kind === 'user') users.push(userSchema.parse(value));
    else if (kind === 'token') tokens.push(tokenSchema.parse(value));
    else throw new Error(`this binary does not know the record '${name}' of rights: upgrade it`);
  }
  return { ...header, roles, users, tokens };
}
