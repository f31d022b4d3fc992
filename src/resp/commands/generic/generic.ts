/** The generic commands, which work on keys of any type, such as DEL, EXISTS, RENAME and TYPE. */
import { decodeCollection, loadIntoMemory } from '../../../shard/values/collections.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { Value } from '../../../shard/values/value.js';
import { syntaxError, toUpperCase } from '../../protocol/arguments.js';
import {
  allKeys,
  CommandError,
  firstTwoKeys,
  type Command,
  type ReplyMerger,
  type SlotHandler,
} from '../../command.js';
import { integer, ok, type Reply } from '../../protocol/reply.js';
import { parseDatabaseArg } from '../databases.js';
import { dumpCommands } from './dump.js';
import { expiryCommands } from './expire.js';
import { objectCommand } from './object.js';
import { scanCommands } from './scan.js';
import { createCommandBuilder, emptyBuffer } from '../support/command-builder.js';
import { sortCommands } from './sort.js';
import { deleteKey } from '../support/key-changes.js';

const define = createCommandBuilder('generic');

/** Counts the keys that exist. As in Redis, a key that is named twice counts twice. */
function existsCommand(args: readonly Buffer[], keyspace: TransactionKeyspace): Reply {
  return integer(args.filter((key) => keyspace.getType(key) !== undefined).length);
}

function del(args: readonly Buffer[], keyspace: TransactionKeyspace): Reply {
  return integer(args.filter((key) => deleteKey(keyspace, key)).length);
}

/**
 * Renames a key. Returns false, and changes nothing, if `onlyIfAbsent` is set and the destination
 * exists.
 */
function renameKey(
  [from = emptyBuffer, to = emptyBuffer]: readonly Buffer[],
  keyspace: TransactionKeyspace,
  onlyIfAbsent: boolean,
): boolean {
  const value = keyspace.get(from);
  if (value === undefined) throw new CommandError('ERR no such key');
  if (onlyIfAbsent && keyspace.get(to) !== undefined) return false;
  if (from.equals(to)) return true;
  const expiresAtMs = keyspace.getExpiry(from);
  keyspace.delete(from);
  // As in Redis, the destination counts as a new key even if it existed.
  keyspace.delete(to);
  keyspace.set(to, value, expiresAtMs);
  keyspace.notify('rename_from', from);
  keyspace.notify('rename_to', to);
  return true;
}

function parseReplaceOption(options: readonly Buffer[], database: number): boolean {
  let hasReplace = false;
  for (let index = 0; index < options.length; index++) {
    const name = toUpperCase(options[index]);
    if (name === 'REPLACE') hasReplace = true;
    else if (name !== 'DB' || index + 1 === options.length) throw new CommandError(syntaxError);
    else if (parseDatabaseArg(options[++index]) !== database)
      throw new CommandError('ERR COPY to another database is not supported: use DUMP and RESTORE');
  }
  return hasReplace;
}

async function copy(
  [from = emptyBuffer, to = emptyBuffer, ...options]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const shouldReplace = parseReplaceOption(options, keyspace.database);
  if (from.equals(to)) throw new CommandError('ERR source and destination objects are the same');
  const value = keyspace.get(from);
  if (value === undefined || (!shouldReplace && keyspace.get(to) !== undefined)) return integer(0);
  const clone = await cloneValue(value);
  keyspace.delete(to);
  keyspace.set(to, clone, keyspace.getExpiry(from));
  keyspace.notify('copy_to', to);
  return integer(1);
}

/**
 * Returns a deep copy of a value. Collections are modified in place, so two keys must never share
 * one.
 */
async function cloneValue(value: Value): Promise<Value> {
  if (Buffer.isBuffer(value)) return value;
  return decodeCollection(value.type, (await loadIntoMemory(value)).encode());
}

const typeCommand: SlotHandler = ([key = emptyBuffer], keyspace) => {
  return { kind: 'status', text: keyspace.getType(key) ?? 'none' };
};

const rename: SlotHandler = (args, keyspace) => {
  renameKey(args, keyspace, false);
  return ok;
};

const renamenx: SlotHandler = (args, keyspace) => integer(renameKey(args, keyspace, true) ? 1 : 0);

const sumReplies: ReplyMerger = (parts) =>
  integer(
    parts.reduce((sum, { reply }) => sum + (reply.kind === 'integer' ? Number(reply.value) : 0), 0),
  );

export const genericCommands: readonly Command[] = [
  ...expiryCommands,
  define.read('type', 2, typeCommand),
  define.read('exists', -2, existsCommand, { keys: allKeys, mergeReplies: sumReplies }),
  define.read('touch', -2, existsCommand, { keys: allKeys, mergeReplies: sumReplies }),
  define.write('del', -2, del, {
    keys: allKeys,
    permission: 'write',
    needsDiskSpace: false,
    mergeReplies: sumReplies,
  }),
  define.write('unlink', -2, del, {
    keys: allKeys,
    permission: 'write',
    needsDiskSpace: false,
    mergeReplies: sumReplies,
  }),
  define.write('rename', 3, rename, { keys: firstTwoKeys, permission: 'move' }),
  define.write('renamenx', 3, renamenx, { keys: firstTwoKeys }),
  define.write('copy', -3, copy, { keys: firstTwoKeys, permission: 'copy' }),
  objectCommand,
  ...dumpCommands,
  ...scanCommands,
  ...sortCommands,
];
