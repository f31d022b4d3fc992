/** The generic commands, which work on keys of any type, such as DEL, EXISTS, RENAME and TYPE. */
import { decodeCollection, inMemory } from '../../../shard/values/collections.js';
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { typeOf, type Value } from '../../../shard/values/value.js';
import { integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import {
  allKeys,
  CommandError,
  firstTwoKeys,
  type Command,
  type ReplyMerger,
  type SlotHandler,
} from '../../command.js';
import { integer, ok, type Reply } from '../../protocol/reply.js';
import { dumpCommands } from './dump.js';
import { expiryCommands } from './expire.js';
import { objectCommand } from './object.js';
import { scanCommands } from './scan.js';
import { createCommandBuilder, none } from '../support/command-builder.js';
import { sortCommands } from './sort.js';

const define = createCommandBuilder('generic');

/** Counts the keys that exist. As in Redis, a key that is named twice counts twice. */
function exists(words: readonly Buffer[], keys: Keyspace): Reply {
  return integer(words.filter((key) => keys.get(key) !== undefined).length);
}

function del(words: readonly Buffer[], keys: Keyspace): Reply {
  return integer(words.filter((key) => keys.delete(key)).length);
}

/**
 * Renames a key. Returns false, and changes nothing, if `onlyIfAbsent` is set and the destination
 * exists.
 */
function renameKey(
  [from = none, to = none]: readonly Buffer[],
  keys: Keyspace,
  isNew: boolean,
): boolean {
  const value = keys.get(from);
  if (value === undefined) throw new CommandError('ERR no such key');
  if (isNew && keys.get(to) !== undefined) return false;
  const expiresAtMs = keys.expiryOf(from);
  keys.delete(from);
  keys.set(to, value, expiresAtMs);
  return true;
}

function isReplacing(options: readonly Buffer[]): boolean {
  let isReplacing = false;
  for (let at = 0; at < options.length; at++) {
    const name = upper(options[at]);
    if (name === 'REPLACE') isReplacing = true;
    else if (name !== 'DB' || at + 1 === options.length) throw new CommandError(syntaxError);
    else if (integerIn(options[++at]) !== 0) throw new CommandError('ERR DB index is out of range');
  }
  return isReplacing;
}

async function copy(
  [from = none, to = none, ...options]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  const isForced = isReplacing(options);
  if (from.equals(to)) throw new CommandError('ERR source and destination objects are the same');
  const value = keys.get(from);
  if (value === undefined || (!isForced && keys.get(to) !== undefined)) return integer(0);
  keys.set(to, await copyOf(value), keys.expiryOf(from));
  return integer(1);
}

/**
 * Returns a deep copy of a value. Collections are modified in place, so two keys must never share
 * one.
 */
async function copyOf(value: Value): Promise<Value> {
  if (Buffer.isBuffer(value)) return value;
  return decodeCollection(value.type, (await inMemory(value)).encode());
}

const type: SlotHandler = ([key = none], keys) => {
  const value = keys.get(key);
  return { kind: 'status', text: value === undefined ? 'none' : typeOf(value) };
};

const rename: SlotHandler = (words, keys) => {
  renameKey(words, keys, false);
  return ok;
};

const renamenx: SlotHandler = (words, keys) => integer(renameKey(words, keys, true) ? 1 : 0);

const sumReplies: ReplyMerger = (parts) =>
  integer(
    parts.reduce((sum, { reply }) => sum + (reply.kind === 'integer' ? Number(reply.value) : 0), 0),
  );

export const genericCommands: readonly Command[] = [
  ...expiryCommands,
  define.read('type', 2, type),
  define.read('exists', -2, exists, { keys: allKeys, mergeReplies: sumReplies }),
  define.read('touch', -2, exists, { keys: allKeys, mergeReplies: sumReplies }),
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
