/** The command table, which maps the name of every supported Redis command to its definition. */
import type { Command } from '../definition/command.js';
import { bitmapCommands } from './bitmap/bitmap.js';
import { clusterCommands } from './cluster.js';
import { databaseCommands } from './databases.js';
import { connectionCommands } from './connection.js';
import { geoCommands } from './geo/geo.js';
import { hashExpiryCommands } from './hash-expiry/hash-expiry.js';
import { hashCommands } from './hash.js';
import { hyperLogLogCommands } from './hyperloglog/hyperloglog.js';
import { createIntrospectionCommand } from './server/introspection.js';
import { genericCommands } from './generic/generic.js';
import { waitCommands } from './generic/wait.js';
import { listCommands } from './list.js';
import { pubSubCommands } from './pubsub.js';
import { sentinelCommands } from './server/sentinel.js';
import { serverCommands } from './server/server.js';
import { setCommands } from './set/set.js';
import { sortedSetCommands } from './zset/zset.js';
import { transactionCommands } from './transactions.js';
import { streamCommands } from './stream/stream.js';
import { msetexCommand } from './string/msetex.js';
import { stringCommands } from './string/string.js';
import { createScriptingCommands } from './scripting/scripting.js';

export const commands: ReadonlyMap<string, Command> = new Map(
  [
    ...bitmapCommands,
    ...clusterCommands,
    ...connectionCommands,
    ...databaseCommands,
    ...genericCommands,
    ...geoCommands,
    ...hashCommands,
    ...hashExpiryCommands,
    ...hyperLogLogCommands,
    ...listCommands,
    ...pubSubCommands,
    ...createScriptingCommands((name) => commands.get(name)),
    ...sentinelCommands,
    ...serverCommands,
    createIntrospectionCommand(() => commands),
    ...setCommands,
    ...sortedSetCommands,
    ...streamCommands,
    ...stringCommands,
    msetexCommand,
    ...transactionCommands,
    ...waitCommands,
  ].map((command) => [command.name, command]),
);

/** Looks up a command by its name as a client sent it, in any letter case. */
export function findCommand(name: Buffer | undefined): Command | undefined {
  return commands.get(parseCommandName(name));
}

/**
 * Formats the error for an unknown command. The message starts like Redis' own, because clients
 * match on the prefix.
 */
export function formatUnknownCommandError(argv: readonly Buffer[]): string {
  const [name = '', ...rest] = argv.slice(0, 11).map((arg) => arg.toString('latin1', 0, 128));
  const quoted = rest.map((arg) => `'${arg}' `);
  return `ERR unknown command '${name}', with args beginning with: ${quoted.join('')}(COMMAND LIST has all)`;
}

/**
 * Caches the most recently parsed command name, because the next command usually has the same name.
 */
let lastParsedName = { spelling: '', name: '' };

/** Returns a command's name in lower case. */
export function parseCommandName(arg: Buffer | undefined): string {
  if (arg === undefined) return '';
  let matchedLength = 0;
  if (arg.length === lastParsedName.spelling.length)
    while (
      matchedLength < arg.length &&
      arg[matchedLength] === lastParsedName.spelling.charCodeAt(matchedLength)
    )
      matchedLength++;
  if (matchedLength > 0 && matchedLength === arg.length) return lastParsedName.name;
  const spelling = arg.toString('latin1');
  const name = spelling.toLowerCase();
  if (commands.has(name)) lastParsedName = { spelling, name };
  return name;
}
