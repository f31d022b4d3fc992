/** The generic commands, which work on keys of any type, such as DEL, EXISTS and TYPE. */
import { noBytes } from '../../../runtime/bytes.js';
import { mapAwaitable, type Awaitable } from '../../../runtime/awaitable.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import {
  allKeys,
  type Command,
  type ReplyMerger,
  type SlotHandler,
} from '../../definition/command.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { deleteKey } from '../support/key-changes.js';
import { dumpCommands } from './dump.js';
import { expiryCommands } from './expire.js';
import { objectCommand } from './object.js';
import { scanCommands } from './scan.js';
import { sortCommands } from './sort.js';
import { transferCommands } from './transfer.js';

const define = createCommandBuilder('generic');

const countReply = ({ length }: readonly Buffer[]): Reply => integer(length);

/** Counts the keys that exist. As in Redis, a key that is named twice counts twice. */
function existsCommand(args: readonly Buffer[], keyspace: TransactionKeyspace): Awaitable<Reply> {
  return mapAwaitable(
    keyspace.work.filter(args, (key) => keyspace.getType(key) !== undefined),
    countReply,
  );
}

function del(args: readonly Buffer[], keyspace: TransactionKeyspace): Awaitable<Reply> {
  return mapAwaitable(
    keyspace.work.filter(args, (key) => deleteKey(keyspace, key)),
    countReply,
  );
}

const typeCommand: SlotHandler = ([key = noBytes], keyspace) => {
  return { kind: 'status', text: keyspace.getType(key) ?? 'none' };
};

const sumReplies: ReplyMerger = (parts) =>
  integer(
    parts.reduce((sum, { reply }) => sum + (reply.kind === 'integer' ? Number(reply.value) : 0), 0),
  );

const countOptions = { keys: allKeys, mergeReplies: sumReplies, ignoresValues: true, isBulk: true };
const deleteOptions = { ...countOptions, permission: 'write', needsDiskSpace: false } as const;

export const genericCommands: readonly Command[] = [
  ...expiryCommands,
  define.read('type', 2, typeCommand),
  define.read('exists', -2, existsCommand, countOptions),
  define.read('touch', -2, existsCommand, countOptions),
  define.write('del', -2, del, deleteOptions),
  define.write('unlink', -2, del, deleteOptions),
  ...transferCommands,
  objectCommand,
  ...dumpCommands,
  ...scanCommands,
  ...sortCommands,
];
