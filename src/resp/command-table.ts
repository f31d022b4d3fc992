/** The command table, which maps the name of every supported Redis command to its definition. */
import type { Command } from './command.js';
import { bitmapCommands } from './commands/bitmap/bitmap.js';
import { clusterCommands } from './commands/cluster.js';
import { databaseCommands } from './commands/databases.js';
import { connectionCommands } from './commands/connection.js';
import { geoCommands } from './commands/geo/geo.js';
import { hashExpiryCommands } from './commands/hash-expiry/hash-expiry.js';
import { hashCommands } from './commands/hash.js';
import { hyperLogLogCommands } from './commands/hyperloglog/hyperloglog.js';
import { createIntrospectionCommand } from './commands/server/introspection.js';
import { genericCommands } from './commands/generic/generic.js';
import { waitCommands } from './commands/generic/wait.js';
import { listCommands } from './commands/list.js';
import { pubSubCommands } from './commands/pubsub.js';
import { sentinelCommands } from './commands/server/sentinel.js';
import { serverCommands } from './commands/server/server.js';
import { setCommands } from './commands/set/set.js';
import { sortedSetCommands } from './commands/zset/zset.js';
import { transactionCommands } from './commands/transactions.js';
import { streamCommands } from './commands/stream/stream.js';
import { msetexCommand } from './commands/string/msetex.js';
import { stringCommands } from './commands/string/string.js';
import { createScriptingCommands } from './commands/scripting.js';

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
