/** Generates docs/reference/redis-commands.md from the command table. */
import { commands } from '../../src/resp/commands/command-table.js';
import type {
  Command,
  CommandGroup,
  CommandPermission,
} from '../../src/resp/definition/command.js';
import { renderPage, renderTable } from './markdown.js';

/** The heading of each group, in the order of the page. */
const groupTitles: Readonly<Record<CommandGroup, string>> = {
  string: 'Strings',
  generic: 'Keys and expiry',
  hash: 'Hashes',
  list: 'Lists',
  set: 'Sets',
  'sorted-set': 'Sorted sets',
  stream: 'Streams',
  bitmap: 'Bitmaps',
  hyperloglog: 'HyperLogLog',
  geo: 'Geospatial indexes',
  transactions: 'Transactions',
  scripting: 'Scripting',
  pubsub: 'Pub/sub',
  connection: 'Connection',
  cluster: 'Cluster',
  server: 'Server',
};

const permissionTexts: Readonly<Record<CommandPermission, string>> = {
  open: 'none',
  user: 'any user',
  operate: 'operate',
  monitor: 'operate, and read on all keys',
  read: 'read',
  write: 'write',
  readWrite: 'read and write',
  readAll: 'read on all keys',
  writeAll: 'write on all keys',
  readDatabase: 'read on all keys of the database',
  writeDatabase: 'write on all keys of the database',
  store: 'write on the destination, read on the sources',
  copy: 'read on the source, write on the destination',
  move: 'read and write on the source, write on the destination',
  readPrefix: 'read on the name, or on the literal prefix of the pattern',
  publish: 'write on the channel',
};

function describePermission(command: Command): string {
  const parts = [permissionTexts[command.permission]];
  if (command.revealingOptionsIndex !== undefined)
    parts.push('also read with options that reveal data');
  for (const [name, permission] of command.subcommandPermissions ?? [])
    parts.push(`${name.toUpperCase()}: ${permissionTexts[permission]}`);
  return parts.join('; ');
}

function describeProperties(command: Command): string {
  const notes: string[] = command.flags.filter((flag) => flag !== 'fast');
  if (command.kind === 'slot') {
    if (command.blocking !== undefined) notes.push('blocking');
    if (command.mergeReplies !== undefined) notes.push('multi-slot');
  }
  return notes.join(', ');
}

function renderCommandRow(command: Command): readonly string[] {
  const { name, arity } = command;
  const argumentCount = arity > 0 ? `${arity - 1}` : `${-arity - 1} or more`;
  return [
    name.toUpperCase(),
    argumentCount,
    describeProperties(command),
    describePermission(command),
  ];
}

/** Lists the commands and subcommands that have the scope `node`. Those with the same reason share a row. */
function renderNodeCommandRows(sorted: readonly Command[]): readonly (readonly string[])[] {
  const namesByReason = new Map<string, readonly string[]>();
  for (const { name, scope, subcommands = [] } of sorted) {
    const scopes = [
      [name, scope] as const,
      ...Array.from(subcommands, ([word, each]) => [`${name} ${word}`, each.scope] as const),
    ];
    for (const [fullName, each] of scopes)
      if (each?.kind === 'node')
        namesByReason.set(each.reason, [...(namesByReason.get(each.reason) ?? []), fullName]);
  }
  return Array.from(namesByReason, ([reason, names]) => [names.join(', ').toUpperCase(), reason]);
}

export function renderRedisCommandsPage(): string {
  const sorted = [...commands.values()].sort((one, other) => (one.name < other.name ? -1 : 1));
  return renderPage('Redis commands', [
    `Quorate supports these ${commands.size} commands with the syntax of Redis 7.4, or of the later Redis or Valkey that added them.\n` +
      'Other pages list their [differences from Redis](redis-differences.md) and their [limits](limits.md#redis-commands).\n' +
      'XRESTORE exists only in Quorate, for `kv load` and `redis import`. Other commands return `ERR unknown command`.',
    'The permission applies to each key of the command, and only while [access control](../operate/security.md#users-and-permissions) is\n' +
      'enabled. With `--redis-plain-order slot`, a *multi-slot* command is atomic only per slot.',
    ...Object.entries(groupTitles).flatMap(([group, title]) => [
      `## ${title}`,
      renderTable(
        ['command', 'arguments', 'properties', 'permission'],
        sorted.filter((command) => command.group === group).map(renderCommandRow),
      ),
    ]),
    '## Commands that describe one node',
    'On the plain port, a reply does not depend on the node that a connection has reached, except for these commands.',
    renderTable(['command', 'reason'], renderNodeCommandRows(sorted)),
  ]);
}
