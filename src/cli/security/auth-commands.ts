/**
 * Defines `quorate auth`, whose subcommands manage users, roles, permissions and authentication
 * tokens.
 */
import { Command } from 'commander';
import { UserPermissions } from '../../auth/access.js';
import type { Permissions, Role } from '../../auth/permissions.js';
import type { QuorateClient } from '../../client/index.js';
import { messageOf } from '../../runtime/errors.js';
import { processClock } from '../../runtime/clock.js';
import { addUser } from './add-user.js';
import { addToken, findNodesWithoutTls } from './auth-steps.js';
import { applyMetadataChange } from '../cluster/metadata-change.js';
import { withClient, withClientFlags, type ClientFlags } from '../options.js';
import { printJson, printTable, formatOneLine, Unhealthy, UsageError } from '../output.js';
import { dayMs, parseDurationMs } from '../duration.js';

interface RoleFlags extends ClientFlags {
  /** The key prefixes that the role may read. */
  readonly read?: readonly string[];
  /** The key prefixes that the role may write. */
  readonly write?: readonly string[];
  /** If true, the role may back up all data. */
  readonly backup?: boolean;
  /** If true, the role may administer the cluster. */
  readonly operate?: boolean;
}

interface UserFlags extends ClientFlags {
  readonly role: readonly string[];
  /** If true, an existing user gets these roles in place of its own. */
  readonly replace?: boolean;
}

interface TokenFlags extends ClientFlags {
  /** The token's lifetime, as a number of days or a duration such as '12h'. */
  readonly days: string;
}

export function authCommand(): Command {
  const auth = new Command('auth').addHelpText(
    'after',
    `
Examples:
  quorate auth role set shop --read shop/ --write shop/cart/
  quorate auth user add ann --role shop
  quorate auth token add ann --days 90      prints the token, once
  quorate auth test ann write shop/cart/7
  quorate auth enable`,
  );
  addEnableDisableListCommands(auth);
  addRoleCommands(
    auth.command('role').description('manage roles, which are named sets of permissions'),
  );
  addUserCommands(auth.command('user').description('manage users'));
  addTokenCommands(auth.command('token').description('manage tokens'));
  addPermissionTestCommand(auth);
  return auth;
}

function addEnableDisableListCommands(auth: Command): void {
  withClientFlags(auth.command('enable').description('enforce permissions for all users')).action(
    (flags: ClientFlags) =>
      withClient(flags, async (client) => {
        requireUserWithOperatePermission(await client.rights());
        await requireTls(client);
        await applyMetadataChange(client, flags, { kind: 'enableRights', enabled: true });
      }),
  );
  withClientFlags(
    auth
      .command('disable')
      .description(
        'stop enforcing permissions; other machines then need a certificate, unless the nodes have --insecure',
      ),
  ).action((flags: ClientFlags) =>
    withClient(flags, (client) =>
      applyMetadataChange(client, flags, { kind: 'enableRights', enabled: false }),
    ),
  );
  withClientFlags(auth.command('list').description('show roles, users and tokens')).action(
    (flags: ClientFlags) =>
      withClient(flags, async (client) => {
        const rights = await client.rights();
        if (flags.output === 'json') printJson(rights);
        else printPermissions(rights);
      }),
  );
}

/**
 * Throws unless some user has the `operate` permission. Otherwise only a node's certificate could
 * administer the cluster once permissions are enabled.
 */
function requireUserWithOperatePermission(rights: Permissions): void {
  if (
    rights.users.some(({ name }) =>
      new UserPermissions(name, rights, () => undefined).has('operate'),
    )
  )
    return;
  throw new Unhealthy(
    'no user could change the cluster any more: give yourself a role with --operate (quorate auth role set, ' +
      'quorate auth user add) and a token (quorate auth token add), then enable permissions',
  );
}

async function requireTls(client: QuorateClient): Promise<void> {
  const plain = await findNodesWithoutTls(client);
  if (plain.length > 0)
    throw new Unhealthy(
      `connections without TLS are open at node ${plain.join(', ')}: start each node with --tls DIR ` +
        'and --tls-mode require, then enable permissions',
    );
}

function addRoleCommands(role: Command): void {
  withClientFlags(
    role.command('set <name>').description('create a role, or replace its permissions'),
  )
    .option('--read <prefix...>', "may read keys with these prefixes ('': all keys)")
    .option('--write <prefix...>', "may write keys with these prefixes ('': all keys)")
    .option('--backup', 'may back up all data')
    .option('--operate', 'may change the cluster, including its users and permissions')
    .action((name: string, flags: RoleFlags) => {
      const { read = [], write = [], backup = false, operate = false } = flags;
      const role = { name, read: read.map(toBase64), write: write.map(toBase64), backup, operate };
      return withClient(flags, (client) =>
        applyMetadataChange(client, flags, { kind: 'setRole', ...role }),
      );
    });
  withClientFlags(
    role.command('remove <name>').description('remove a role that no user has'),
  ).action((name: string, flags: ClientFlags) =>
    withClient(flags, (client) => applyMetadataChange(client, flags, { kind: 'removeRole', name })),
  );
}

function addUserCommands(user: Command): void {
  withClientFlags(
    user.command('add <name>').description('add a user, or with --replace change its roles'),
  )
    .requiredOption('--role <name...>', 'roles of the user')
    .option('--replace', 'replace all roles of an existing user')
    .action((name: string, flags: UserFlags) =>
      withClient(flags, async (client) => {
        const user = { name, roles: flags.role };
        const submit = (ifVersion: number): Promise<void> =>
          applyMetadataChange(client, flags, { kind: 'setUser', ...user }, ifVersion);
        await (flags.replace === true ? submit(0) : addUser(client, user, submit, processClock));
      }),
    );
  withClientFlags(
    user.command('remove <name>').description('remove a user with all its tokens'),
  ).action((name: string, flags: ClientFlags) =>
    withClient(flags, (client) => applyMetadataChange(client, flags, { kind: 'removeUser', name })),
  );
}

function addTokenCommands(token: Command): void {
  withClientFlags(
    token.command('add <user>').description('create a token and print it; it is shown only once'),
  )
    .option(
      '--days <duration>',
      'lifetime, e.g. 90d or 12h (bare number: days); 0 never expires',
      '365',
    )
    .action((user: string, flags: TokenFlags) => {
      const days =
        parseDurationMs('--days', flags.days, { unit: 'd', min: 0, max: 36_500 }) / dayMs;
      return withClient(flags, async (client) => {
        const created = await addToken(client, user, days);
        if (flags.output === 'json') printJson(created);
        else console.log(created.token);
      });
    });
  withClientFlags(
    token.command('revoke <id>').description('revoke a token, even on open connections'),
  )
    .addHelpText('after', '\nThe id is the part between the first two dashes: qt-ID-...')
    .action((text: string, flags: ClientFlags) => {
      // Accept the whole token as well as its id, which is convenient for revoking a leaked token.
      const [, id = text] = /^qt-([a-z0-9]+)-/.exec(text) ?? [];
      return withClient(flags, (client) =>
        applyMetadataChange(client, flags, { kind: 'removeToken', id }),
      );
    });
}

function addPermissionTestCommand(auth: Command): void {
  withClientFlags(
    auth
      .command('test <user> <permission> [key]')
      .description('check whether a user has a permission: read KEY, write KEY, backup or operate'),
  )
    .addHelpText('after', '\nExit code 3 if the permission is denied.')
    .action((user: string, right: string, key: string | undefined, flags: ClientFlags) =>
      withClient(flags, async (client) => {
        const rights = await client.rights();
        if (!rights.users.some(({ name }) => name === user))
          throw new Unhealthy(`there is no user '${user}': see quorate auth list`);
        const access = new UserPermissions(user, rights, () => undefined);
        requirePermission(access, right, key);
        const allowed = `user '${user}' may ${[right, key].filter(Boolean).join(' ')}`;
        if (flags.output === 'json') printJson({ user, right, key, allowed: true });
        else
          console.log(rights.enabled ? allowed : `${allowed}; permissions are off: everyone may`);
      }),
    );
}

/**
 * Throws Unhealthy, with the message that the user would receive, unless the user has the
 * permission.
 */
function requirePermission(access: UserPermissions, right: string, key: string | undefined): void {
  const isKeyPermission = right === 'read' || right === 'write';
  const isClusterPermission = right === 'backup' || right === 'operate';
  if (!(isKeyPermission ? key !== undefined : isClusterPermission && key === undefined))
    throw new UsageError('name a permission: read KEY, write KEY, backup or operate');
  try {
    if (isKeyPermission) access.requireKey(right, Buffer.from(key ?? ''));
    else if (isClusterPermission) access.require(right);
  } catch (error) {
    throw new Unhealthy(messageOf(error));
  }
}

function printPermissions({ enabled, roles, users, tokens }: Permissions): void {
  console.log(`permissions are ${enabled ? 'on' : 'off: everyone may do everything'}`);
  const others = ({ backup, operate }: Role): string =>
    [backup ? 'backup' : '', operate ? 'operate' : ''].filter(Boolean).join(', ');
  printTable(
    ['role', 'read', 'write', 'may also'],
    roles.map((role) => [
      role.name,
      formatPrefixes(role.read),
      formatPrefixes(role.write),
      others(role),
    ]),
  );
  printTable(
    ['user', 'roles'],
    users.map(({ name, roles: has }) => [name, has.join(', ')]),
  );
  printTable(
    ['token', 'user', 'expires'],
    tokens.map(({ id, user, expiresAtMs }) => [
      id,
      user,
      expiresAtMs === 0 ? 'never' : new Date(expiresAtMs).toISOString().slice(0, 10),
    ]),
  );
}

const toBase64 = (text: string): string => Buffer.from(text).toString('base64');

function formatPrefixes(prefixes: readonly string[]): string {
  return prefixes
    .map((prefix) => (prefix === '' ? '(all keys)' : formatOneLine(Buffer.from(prefix, 'base64'))))
    .join(', ');
}
