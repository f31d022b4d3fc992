/** Builds command definitions. A definition states only the properties that differ from the defaults in this file. */
import {
  clusterScope,
  firstKey,
  noKeys,
  type Command,
  type CommandGroup,
  type NodeCommand,
  type SlotCommand,
} from '../../definition/command.js';

export type CommandOptions<C extends Command> = Partial<
  Omit<C, 'kind' | 'name' | 'group' | 'arity' | 'execute'>
>;

type DefineCommand<C extends Command> = (
  name: string,
  arity: number,
  execute: C['execute'],
  options?: CommandOptions<C>,
) => C;

export interface CommandBuilder {
  /**
   * Defines a read-only command that executes on the leader of its keys' slot. By default, its
   * first argument is its only key.
   */
  readonly read: DefineCommand<SlotCommand>;
  /**
   * Defines a command that writes, and executes on the leader of its keys' slot. By default, the
   * command needs disk space and the permission `readWrite`.
   */
  readonly write: DefineCommand<SlotCommand>;
  /**
   * Defines a command that executes on the node that the client is connected to. By default, the
   * command has the flag `fast`, has no keys, and needs the permission `operate`. If its reply
   * depends on the connection or on the node, its `scope` must say so.
   */
  readonly node: DefineCommand<NodeCommand>;
}

/** Returns the functions that define the commands of one Redis group. */
export function createCommandBuilder(group: CommandGroup): CommandBuilder {
  // Each literal lists every field, so that all commands of a kind share one V8 hidden class.
  const read: CommandBuilder['read'] = (name, arity, execute, options) => ({
    kind: 'slot',
    name,
    group,
    arity,
    execute,
    flags: ['readonly'],
    keys: firstKey,
    findKeys: undefined,
    permission: 'read',
    scope: clusterScope,
    subcommands: undefined,
    isSecretArgument: undefined,
    subcommandPermissions: undefined,
    revealingOptionsIndex: undefined,
    findPrefixes: undefined,
    bypassesMulti: false,
    forbiddenInScripts: false,
    allowedWhileSubscribed: false,
    publishes: false,
    changesDatabase: false,
    needsDiskSpace: false,
    isBulk: false,
    loadsKeys: false,
    ignoresValues: false,
    leavesSlot: undefined,
    findCheckedKeys: undefined,
    isPointRead: false,
    replyWithStrings: undefined,
    toWriteOperations: undefined,
    mergeReplies: undefined,
    rewriteForLeader: undefined,
    shortenForLeader: undefined,
    blocking: undefined,
    ...options,
  });
  const write: CommandBuilder['write'] = (name, arity, execute, options) =>
    read(name, arity, execute, {
      flags: ['write'],
      permission: 'readWrite',
      needsDiskSpace: true,
      ...options,
    });
  return { read, write, node: createNodeCommandDefiner(group) };
}

function createNodeCommandDefiner(group: CommandGroup): CommandBuilder['node'] {
  return (name, arity, execute, options) => ({
    kind: 'node',
    name,
    group,
    arity,
    execute,
    flags: ['fast'],
    keys: noKeys,
    findKeys: undefined,
    permission: 'operate',
    scope: clusterScope,
    subcommands: undefined,
    isSecretArgument: undefined,
    subcommandPermissions: undefined,
    revealingOptionsIndex: undefined,
    findPrefixes: undefined,
    bypassesMulti: false,
    forbiddenInScripts: false,
    allowedWhileSubscribed: false,
    publishes: false,
    changesDatabase: false,
    executeInScript: undefined,
    blocks: false,
    ...options,
  });
}
