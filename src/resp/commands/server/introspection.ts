/** COMMAND, which describes the command table. Some clients refuse to send a command that COMMAND does not list. */
import { arityError, syntaxError, toUpperCase, type Argv } from '../../protocol/arguments.js';
import {
  extractKeys,
  matchesArity,
  type Command,
  type CommandGroup,
  type NodeCommand,
} from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, error, integer, nil, type Reply } from '../../protocol/reply.js';
import { compileGlob } from '../support/scan-options.js';
import { listSubcommands } from '../support/subcommands.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('server');

type CommandTable = ReadonlyMap<string, Command>;

/** Defines COMMAND. The table is passed as a function because it contains this command itself. */
export function createIntrospectionCommand(getTable: () => CommandTable): NodeCommand {
  return define.node('command', -1, (args) => handleCommandQuery(args, getTable()), {
    flags: [],
    permission: 'user',
    subcommands: listSubcommands({ count: 2, list: -2, info: -2, getkeys: -3 }),
  });
}

function handleCommandQuery([subcommand, ...args]: readonly Buffer[], table: CommandTable): Reply {
  switch (subcommand?.toString('latin1').toUpperCase()) {
    case undefined:
      return array([...table.values()].map(describeCommand));
    case 'COUNT':
      return integer(table.size);
    case 'LIST':
      return array(commandList(args, table).map(({ name }) => bulk(name)));
    case 'INFO':
      return args.length === 0 ? handleCommandQuery([], table) : commandInfo(args, table);
    case 'GETKEYS':
      return commandGetKeys(args, table);
    default:
      // DOCS is unknown on purpose: redis-cli uses its built-in help only after an error.
      return error('ERR unknown subcommand. Try COMMAND, COMMAND COUNT, INFO, LIST or GETKEYS.');
  }
}

/** Returns all commands, each followed by its subcommands under names such as `client|list`. */
function listWithSubcommands(table: CommandTable): readonly Command[] {
  return [...table.values()].flatMap((command) => [
    command,
    ...Array.from(command.subcommands ?? [], ([name, { arity }]) => ({
      ...command,
      name: `${command.name}|${name}`,
      arity,
    })),
  ]);
}

/** The ACL categories of the groups whose category has another name, or that have none. */
const groupCategories: Partial<Record<CommandGroup, readonly string[]>> = {
  generic: ['keyspace'],
  'sorted-set': ['sortedset'],
  transactions: ['transaction'],
  cluster: [],
  server: [],
};

/** Returns those ACL categories of Redis that follow from a command's definition. */
function listCategories(command: Command): readonly string[] {
  return [
    ...command.flags.map((flag) => (flag === 'readonly' ? 'read' : flag)),
    ...(groupCategories[command.group] ?? [command.group]),
    ...(command.kind === 'slot' && command.blocking !== undefined ? ['blocking'] : []),
  ];
}

/** Handles COMMAND LIST and its option FILTERBY. No command belongs to a module. */
function commandList(args: readonly Buffer[], table: CommandTable): readonly Command[] {
  const [option, filter, value] = args;
  const commands = listWithSubcommands(table);
  if (option === undefined) return commands;
  if (toUpperCase(option) !== 'FILTERBY' || value === undefined || args.length > 3)
    throw new CommandError(syntaxError);
  const text = value.toString('latin1').toLowerCase();
  if (toUpperCase(filter) === 'MODULE') return [];
  if (toUpperCase(filter) === 'ACLCAT')
    return commands.filter((command) => listCategories(command).includes(text));
  if (toUpperCase(filter) !== 'PATTERN') throw new CommandError(syntaxError);
  const glob = compileGlob(Buffer.from(text, 'latin1'));
  return commands.filter(({ name }) => glob.matches(Buffer.from(name)));
}

function commandInfo(names: readonly Buffer[], table: CommandTable): Reply {
  const commands = new Map(listWithSubcommands(table).map((command) => [command.name, command]));
  const found = names.map((name) => commands.get(name.toString('latin1').toLowerCase()));
  return array(found.map((command) => (command === undefined ? nil : describeCommand(command))));
}

/**
 * Handles COMMAND GETKEYS, which Redis Cluster clients send for commands with the flag
 * `movablekeys`.
 */
function commandGetKeys(argv: Argv, table: CommandTable): Reply {
  const [name] = argv;
  if (name === undefined) throw arityError('command|getkeys');
  const command = table.get(name.toString('latin1').toLowerCase());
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
