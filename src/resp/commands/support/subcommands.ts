/** Builds a container command, such as CLIENT, from the table of its subcommands. */
import { arityError, unknownSubcommandError } from '../../protocol/arguments.js';
import { array, type Reply } from '../../protocol/reply.js';
import {
  matchesArity,
  type CommandContext,
  type NodeCommand,
  type Subcommand,
} from '../../definition/command.js';
import type { CommandBuilder, CommandOptions } from './command-builder.js';

type Handler<Context> = (args: readonly Buffer[], context: Context) => Reply | Promise<Reply>;

export interface SubcommandDefinition<Context> extends Subcommand {
  /** The arguments and the effect, as HELP prints them. */
  readonly help: readonly [syntax: string, effect: string];
  readonly execute: Handler<Context>;
}

export type NodeSubcommand = SubcommandDefinition<CommandContext>;

export interface Container<Context> {
  readonly execute: Handler<Context>;
  readonly subcommands: ReadonlyMap<string, Subcommand>;
}

/** Builds a handler that checks the arity of its subcommands, and adds the subcommand HELP. */
export function buildContainer<Context>(
  name: string,
  table: Readonly<Record<string, SubcommandDefinition<Context>>>,
): Container<Context> {
  const title = name.toUpperCase();
  const help = (): Reply => {
    const lines = [...subcommands].flatMap(
      ([
        key,
        {
          help: [syntax, effect],
        },
      ]) => [`${key.toUpperCase()} ${syntax}`.trim(), `    ${effect}`],
    );
    const heading = `${title} <subcommand> [<arg> ...]. Subcommands are:`;
    return array([heading, ...lines].map((text) => ({ kind: 'status', text })));
  };
  const subcommands: ReadonlyMap<string, SubcommandDefinition<Context>> = new Map([
    ...Object.entries(table),
    ['help', { arity: 2, help: ['', 'Print this help.'], execute: help }],
  ]);
  const execute: Handler<Context> = ([word, ...args], context) => {
    const key = word?.toString('latin1').toLowerCase() ?? '';
    const subcommand = subcommands.get(key);
    if (subcommand === undefined) throw unknownSubcommandError(word, `${title} HELP`);
    if (!matchesArity(subcommand, { length: args.length + 2 })) throw arityError(`${name}|${key}`);
    return subcommand.execute(args, context);
  };
  return { execute, subcommands };
}

/** Defines a container command that executes on the client's node. */
export function defineContainer(
  define: CommandBuilder,
  name: string,
  table: Readonly<Record<string, NodeSubcommand>>,
  options: CommandOptions<NodeCommand>,
): NodeCommand {
  const { execute, subcommands } = buildContainer(name, table);
  return define.node(name, -2, execute, { ...options, subcommands });
}

/** Lists the subcommands of a command that dispatches them itself, from their arities. */
export function listSubcommands(
  arities: Readonly<Record<string, number>>,
): ReadonlyMap<string, Subcommand> {
  return new Map(Object.entries(arities).map(([name, arity]) => [name, { arity }]));
}
