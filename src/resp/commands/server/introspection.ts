/** COMMAND, which describes the command table. Some clients refuse to send a command that COMMAND does not list. */
import { syntaxError, toUpperCase, arityError } from '../../protocol/arguments.js';
import {
  CommandError,
  extractKeys,
  matchesArity,
  type Argv,
  type Command,
  type NodeCommand,
} from '../../command.js';
import { array, bulk, error, integer, nil, type Reply } from '../../protocol/reply.js';
import { compileGlob } from '../support/scan-options.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('server');

type CommandTable = ReadonlyMap<string, Command>;

/** Defines COMMAND. The table is passed as a function because it contains this command itself. */
export function createIntrospectionCommand(getTable: () => CommandTable): NodeCommand {
  return define.node('command', -1, (args) => handleCommandQuery(args, getTable()), {
    flags: [],
    permission: 'user',
  });
}

function handleCommandQuery([subcommand, ...args]: readonly Buffer[], table: CommandTable): Reply {
  switch (subcommand?.toString('latin1').toUpperCase()) {
    case undefined:
      return array([...table.values()].map(describeCommand));
    case 'COUNT':
      return integer(table.size);
    case 'LIST':
      return array(commandList(args, table).map(bulk));
    case 'INFO':
      return array(args.map((name) => commandInfo(name, table)));
    case 'GETKEYS':
      return commandGetKeys(args, table);
    case 'DOCS':
      return { kind: 'map', entries: [] };
    default:
      return error(
        'ERR unknown subcommand. Try COMMAND, COMMAND COUNT, INFO, LIST, GETKEYS or DOCS.',
      );
  }
}

/**
 * Handles COMMAND LIST and its option `FILTERBY PATTERN p`. No command belongs to a module or an
 * ACL category.
 */
function commandList(args: readonly Buffer[], table: CommandTable): readonly string[] {
  const [option, filter, value] = args;
  const names = [...table.keys()];
  if (option === undefined) return names;
  if (toUpperCase(option) !== 'FILTERBY' || value === undefined || args.length > 3)
    throw new CommandError(syntaxError);
  if (['MODULE', 'ACLCAT'].includes(toUpperCase(filter))) return [];
  if (toUpperCase(filter) !== 'PATTERN') throw new CommandError(syntaxError);
  const glob = compileGlob(Buffer.from(value.toString('latin1').toLowerCase(), 'latin1'));
  return names.filter((name) => glob.matches(Buffer.from(name)));
}

function commandInfo(name: Buffer, table: CommandTable): Reply {
  const command = table.get(name.toString('latin1').toLowerCase());
  return command === undefined ? nil : describeCommand(command);
}

/**
 * Handles COMMAND GETKEYS, which Redis Cluster clients send for commands with the flag
 * `movablekeys`.
 */
function commandGetKeys(argv: Argv, table: CommandTable): Reply {
  const [name, first] = argv;
  if (first === undefined) throw arityError('command|getkeys');
  const command = table.get(name?.toString('latin1').toLowerCase() ?? '');
  if (command === undefined) return error('ERR Invalid command specified');
  if (!matchesArity(command, argv))
    return error('ERR Invalid number of arguments specified for command');
  const keys = extractKeys(command, argv);
  if (keys.length === 0 && command.findKeys === undefined)
    return error('ERR The command has no key arguments');
  return array(keys.map(bulk));
}

function describeCommand({ name, arity, flags, keys, findKeys }: Command): Reply {
  const reportedFlags = findKeys === undefined ? flags : [...flags, 'movablekeys'];
  const flagReplies = reportedFlags.map((flag): Reply => ({ kind: 'status', text: flag }));
  return array([bulk(name), integer(arity), array(flagReplies), ...keys.map(integer)]);
}
