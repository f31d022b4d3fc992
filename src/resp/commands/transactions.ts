/** MULTI, EXEC, DISCARD, WATCH and UNWATCH. The connection's `Transaction` holds their state and executes the queued commands. */
import type { TransactionKeyspace } from '../../shard/values/keyspace.js';
import { bulk, error, integer, ok, type Reply } from '../protocol/reply.js';
import {
  connectionScope,
  allKeys,
  type Command,
  type NodeHandler,
  type SlotHandler,
} from '../definition/command.js';
import { arrayReply } from './support/array-replies.js';
import { createCommandBuilder } from './support/command-builder.js';

const define = createCommandBuilder('transactions');

const multi: NodeHandler = (_, { client }) => client.transaction.begin();

/** Handles an EXEC without MULTI. Inside MULTI, the connection's `Transaction` intercepts EXEC. */
const exec: NodeHandler = () => error('ERR EXEC without MULTI');

const discard: NodeHandler = (_, { client }) => client.transaction.discard();

/**
 * Returns a value that changes whenever WATCH must count the key as changed. That is the revision,
 * except for a stream: as in Redis, its groups and consumers do not count, so that an idle consumer
 * aborts no transaction. A stream's version consists of its collection id, which is never reused, its
 * expiry time, and the metadata that every addition or removal of entries changes.
 */
function describeVersion(key: Buffer, keyspace: TransactionKeyspace): Reply {
  const stream = keyspace.getType(key) === 'stream' ? keyspace.find(key, 'stream') : undefined;
  if (stream?.stored === undefined) return integer(keyspace.getRevision(key));
  const { length, firstId, lastId, deletedIdMax, entriesAdded, generation } = stream.head;
  const id = stream.stored.collectionId.toString('hex');
  const entries = [length, firstId, lastId, deletedIdMax, entriesAdded, generation];
  return bulk([id, keyspace.getExpiry(key), ...entries].join());
}

/** Returns the version of each key. EXEC repeats this command to find out whether a watched key has changed. */
const watch: SlotHandler = (keys, keyspace) =>
  arrayReply(keyspace.work, keys, (key) => describeVersion(key, keyspace), 1);

const unwatch: NodeHandler = (_, { client }) => {
  client.transaction.unwatch();
  return ok;
};

const transactionControlOptions = {
  permission: 'user',
  bypassesMulti: true,
  forbiddenInScripts: true,
} as const;

export const transactionCommands: readonly Command[] = [
  define.node('multi', 1, multi, { ...transactionControlOptions, scope: connectionScope }),
  define.node('exec', 1, exec, transactionControlOptions),
  define.node('discard', 1, discard, { ...transactionControlOptions, scope: connectionScope }),
  define.read('watch', -2, watch, {
    keys: allKeys,
    ignoresValues: true,
    bypassesMulti: true,
    forbiddenInScripts: true,
    isBulk: true,
  }),
  define.node('unwatch', 1, unwatch, {
    scope: connectionScope,
    permission: 'user',
    forbiddenInScripts: true,
  }),
];
