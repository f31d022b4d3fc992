/** All commands by name, and what COMMAND tells of them. */
import { syntaxError, upper, wrongNumber } from './arguments.js';
import { clusterCommands } from './commands/cluster-commands.js';
import { CommandError, keysOf, noKeys, type Command } from './command.js';
import { connectionCommands } from './commands/connection-commands.js';
import { array, bulk, error, integer, nil, type Reply } from './reply.js';
import { messageCommands } from './commands/message-commands.js';
import { scanCommands } from './commands/scan-commands.js';
import { globOf } from './commands/scan-options.js';
import { serverCommands } from './commands/server-commands.js';
import { slotCommands } from './slot-commands.js';

/** Lists what exists, because some clients refuse commands that are not in the list. */
const list: Command = {
  name: 'command',
  arity: -1,
  flags: [],
  keys: noKeys,
  run: ([action, ...names]) => {
    switch (action?.toString('latin1').toUpperCase()) {
      case undefined:
        return array([...commands.values()].map(described));
      case 'COUNT':
        return integer(commands.size);
      case 'LIST':
        return array(filterNames(names).map(bulk));
      case 'INFO':
        return array(names.map((name) => describedByName(name.toString('latin1'))));
      case 'GETKEYS':
        return keysReply(names);
      case 'DOCS':
        return { kind: 'map', entries: [] };
      default:
        return error(
          'ERR unknown subcommand. Try COMMAND, COMMAND COUNT, INFO, LIST, GETKEYS or DOCS.',
        );
    }
  },
};

export const commands: ReadonlyMap<string, Command> = new Map(
  [
    ...slotCommands.values(),
    ...connectionCommands,
    ...clusterCommands,
    ...scanCommands,
    ...serverCommands,
    ...messageCommands,
    list,
  ].map((command) => [command.name, command]),
);

/** Answers COMMAND LIST, whose words may be `FILTERBY PATTERN p`. No command belongs to a module or an ACL category. */
function filterNames(words: readonly Buffer[]): readonly string[] {
  const [option, filter, value] = words;
  const all = [...commands.keys()];
  if (option === undefined) return all;
  if (upper(option) !== 'FILTERBY' || value === undefined || words.length > 3)
    throw new CommandError(syntaxError);
  if (['MODULE', 'ACLCAT'].includes(upper(filter))) return [];
  if (upper(filter) !== 'PATTERN') throw new CommandError(syntaxError);
  const glob = globOf(Buffer.from(value.toString('latin1').toLowerCase(), 'latin1'));
  return all.filter((name) => glob.matches(Buffer.from(name)));
}

function describedByName(name: string): Reply {
  const command = commands.get(name.toLowerCase());
  return command === undefined ? nil : described(command);
}

/** Clients of Redis Cluster ask for the keys of a command with the flag `movablekeys`. */
function keysReply(words: readonly Buffer[]): Reply {
  const [name, first] = words;
  if (first === undefined) throw wrongNumber('command|getkeys');
  const command = commands.get(name?.toString('latin1').toLowerCase() ?? '');
  if (command === undefined) return error('ERR Invalid command specified');
  const { arity, keysIn } = command;
  if (arity > 0 ? words.length !== arity : words.length < -arity)
    return error('ERR Invalid number of arguments specified for command');
  const keys = keysOf(command, words);
  if (keys.length === 0 && keysIn === undefined)
    return error('ERR The command has no key arguments');
  return array(keys.map(bulk));
}

function described({ name, arity, flags, keys, keysIn }: Command): Reply {
  const all = keysIn === undefined ? flags : [...flags, 'movablekeys'];
  const words = all.map((flag): Reply => ({ kind: 'status', text: flag }));
  return array([bulk(name), integer(arity), array(words), ...keys.map(integer)]);
}

/** As Redis says it: clients compare the beginning. */
export function unknownCommand(words: readonly Buffer[]): string {
  const [name = '', ...rest] = words.map((word) => word.toString('latin1').slice(0, 128));
  const quoted = rest.slice(0, 10).map((word) => `'${word}' `);
  return `ERR unknown command '${name}', with args beginning with: ${quoted.join('')}(COMMAND LIST has all)`;
}

/** The command that any client sent last. Most often the next one is the same. */
let last = { spelling: '', name: '' };

/** Returns the first word of a command in lower case. */
export function nameOf(word: Buffer | undefined): string {
  if (word === undefined) return '';
  let same = 0;
  if (word.length === last.spelling.length)
    while (same < word.length && word[same] === last.spelling.charCodeAt(same)) same++;
  if (same > 0 && same === word.length) return last.name;
  const spelling = word.toString('latin1');
  const name = spelling.toLowerCase();
  if (commands.has(name)) last = { spelling, name };
  return name;
}
