/**
 * ACL, which describes Quorate's users in the notation of Redis. For example, a user who may read
 * the prefix `shop:` has the rule `%R~shop:*`. Only `quorate auth` changes users.
 */
import { allPermissions, UserPermissions } from '../../../auth/access.js';
import { asBuffer } from '../../../runtime/bytes.js';
import {
  connectionScope,
  type CommandContext,
  type NodeHandler,
} from '../../definition/command.js';
import { escapeByte } from '../../clients/command-text.js';
import { defaultUserName } from '../../clients/login.js';
import { CommandError } from '../../protocol/errors.js';
import { createWorkMeter } from '../../store/store.js';
import { array, bulk, fieldsReply, nil } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { defineContainer, type NodeSubcommand } from '../support/subcommands.js';

interface UserRules {
  readonly flags: readonly string[];
  readonly keys: string;
  readonly channels: string;
  readonly commands: string;
}

/** While access control is off, every client is the default user. */
function listUserNames({ accessControl }: CommandContext): readonly string[] {
  const stored = accessControl.options.permissions();
  return stored?.enabled === true ? stored.users.map(({ name }) => name).sort() : [defaultUserName];
}

/** Formats the glob pattern of a prefix. Spaces are escaped, because they separate rules. */
function formatPattern(prefix: Uint8Array): string {
  const literal = asBuffer(prefix)
    .toString('latin1')
    .replace(/[*?[\]\\]/g, '\\$&');
  return `${literal.replace(/[^!-~]/g, escapeByte)}*`;
}

function describeUser(name: string, { accessControl }: CommandContext): UserRules {
  const stored = accessControl.options.permissions();
  const isEnabled = stored?.enabled === true;
  const access = isEnabled ? new UserPermissions(name, stored, () => undefined) : allPermissions;
  const readable = new Set(access.grant.read.map(formatPattern));
  const writable = new Set(access.grant.write.map(formatPattern));
  const patterns = [...new Set([...readable, ...writable])];
  const formatKeyRule = (pattern: string): string => {
    if (!writable.has(pattern)) return `%R~${pattern}`;
    return readable.has(pattern) ? `~${pattern}` : `%W~${pattern}`;
  };
  return {
    flags: isEnabled ? ['on'] : ['on', 'nopass'],
    keys: patterns.map(formatKeyRule).join(' '),
    channels: patterns.map((pattern) => `&${pattern}`).join(' '),
    commands: access.has('operate') ? '+@all' : '+@all -@admin',
  };
}

const list: NodeHandler = async (_, context) => {
  const work = createWorkMeter(context.store);
  const lines = await work.map(listUserNames(context), (name) => {
    const { flags, keys, channels, commands } = describeUser(name, context);
    work.charge(keys.length);
    return bulk(['user', name, ...flags, keys, channels, commands].filter(Boolean).join(' '));
  });
  return array(lines);
};

const getUser: NodeHandler = ([arg], context) => {
  const name = arg?.toString() ?? '';
  if (!listUserNames(context).includes(name)) return nil;
  const { flags, keys, channels, commands } = describeUser(name, context);
  return fieldsReply({
    flags: { kind: 'set', items: flags.map(bulk) },
    // The hashes of a user's tokens are never shown.
    passwords: array([]),
    commands: bulk(commands),
    keys: bulk(keys),
    channels: bulk(channels),
    selectors: array([]),
  });
};

const unsupportedUserChange: NodeSubcommand = {
  arity: -3,
  help: ['<user> ...', 'Fail, because only `quorate auth` changes users.'],
  execute: () => {
    throw new CommandError('ERR ACL is read-only: change users and roles with `quorate auth`');
  },
};

export const aclCommand = defineContainer(
  createCommandBuilder('server'),
  'acl',
  {
    whoami: {
      arity: 2,
      help: ['', 'Return the user of this connection.'],
      scope: connectionScope,
      execute: (_, { client }) => bulk(client.login.userName),
    },
    users: {
      arity: 2,
      help: ['', 'List the names of all users.'],
      execute: (_, context) => array(listUserNames(context).map(bulk)),
    },
    list: { arity: 2, help: ['', 'Describe all users.'], hasLargeReply: true, execute: list },
    getuser: { arity: 3, help: ['<user>', 'Describe one user.'], execute: getUser },
    setuser: unsupportedUserChange,
    deluser: unsupportedUserChange,
  },
  {
    permission: 'user',
    subcommandPermissions: new Map(['users', 'list', 'getuser'].map((name) => [name, 'operate'])),
    forbiddenInScripts: true,
    isSecretArgument: (_, index) => index > 1,
  },
);
