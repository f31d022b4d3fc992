/** XGROUP, which creates, moves and removes consumer groups and their consumers. */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { unknownCount } from '../../../shard/values/stream/consumer-group.js';
import type { StreamValue } from '../../../shard/values/stream/stream-value.js';
import type { SlotHandler } from '../../definition/command.js';
import { parseLongArg, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { integer, ok } from '../../protocol/reply.js';
import { buildContainer, type Container } from '../support/subcommands.js';
import {
  checkConsumer,
  checkLimit,
  isSymbol,
  markConsumerSeen,
  parseId,
  parseIdOrExtreme,
  requireGroup,
  subcommandSyntaxError,
} from './support.js';

function requireStream(keyspace: TransactionKeyspace, key: Buffer): StreamValue {
  const stream = keyspace.find(key, 'stream');
  if (stream !== undefined) return stream;
  throw new CommandError(
    'ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM ' +
      'option to create an empty stream automatically.',
  );
}

/** Parses the options of CREATE and SETID. */
function parseOptions(
  subcommand: 'CREATE' | 'SETID',
  args: readonly Buffer[],
): {
  readonly createsStream: boolean;
  readonly entriesRead: bigint;
} {
  const options = { createsStream: false, entriesRead: unknownCount };
  for (let at = 3; at < args.length; at++) {
    const name = toUpperCase(args[at]);
    if (name === 'MKSTREAM' && subcommand === 'CREATE') options.createsStream = true;
    else if (name === 'ENTRIESREAD' && at + 1 < args.length) {
      options.entriesRead = parseLongArg(args[++at]);
      if (options.entriesRead < unknownCount)
        throw new CommandError('ERR value for ENTRIESREAD must be positive or -1');
    } else throw subcommandSyntaxError('XGROUP', subcommand);
  }
  return options;
}

/** A group cannot have read more entries than were ever added. */
function limitEntriesRead(entriesRead: bigint, stream: StreamValue | undefined): bigint {
  const entriesAdded = stream?.head.entriesAdded ?? 0n;
  return entriesRead < entriesAdded ? entriesRead : entriesAdded;
}

const create: SlotHandler = async (args, keyspace) => {
  const [key = noBytes, name = noBytes, idArg] = args;
  const { createsStream, entriesRead } = parseOptions('CREATE', args);
  const known = createsStream ? keyspace.find(key, 'stream') : requireStream(keyspace, key);
  if (args.length > 6) throw subcommandSyntaxError('XGROUP', 'CREATE');
  const id = isSymbol(idArg, '$') ? (known?.head.lastId ?? 0n) : parseId(idArg);
  if ((await known?.findGroup(name)) !== undefined)
    throw new CommandError('BUSYGROUP Consumer Group name already exists');
  checkLimit('bytes in the name of a group or consumer', name.length);
  checkLimit('groups per stream', (known?.head.groupCount ?? 0) + 1);
  await keyspace
    .getOrCreate(key, 'stream')
    .createGroup(name, id, limitEntriesRead(entriesRead, known));
  keyspace.notify('xgroup-create', key);
  return ok;
};

const setId: SlotHandler = async (args, keyspace) => {
  const [key = noBytes, name = noBytes, idArg] = args;
  const { entriesRead } = parseOptions('SETID', args);
  const stream = requireStream(keyspace, key);
  const group = await requireGroup(stream, key, name);
  if (args.length > 5) throw subcommandSyntaxError('XGROUP', 'SETID');
  group.state.lastDeliveredId = isSymbol(idArg, '$') ? stream.head.lastId : parseIdOrExtreme(idArg);
  group.state.entriesRead = limitEntriesRead(entriesRead, stream);
  await group.save();
  keyspace.notify('xgroup-setid', key);
  return ok;
};

const destroy: SlotHandler = async ([key = noBytes, name = noBytes], keyspace) => {
  const stream = requireStream(keyspace, key);
  const group = await stream.findGroup(name);
  if (group === undefined) return integer(0);
  await stream.destroyGroup(group);
  keyspace.notify('xgroup-destroy', key);
  return integer(1);
};

const createConsumer: SlotHandler = async (args, keyspace) => {
  const [key = noBytes, groupName = noBytes, name = noBytes] = args;
  const group = await requireGroup(requireStream(keyspace, key), key, groupName);
  if ((await group.findConsumer(name)) !== undefined) return integer(0);
  await checkConsumer(group, name);
  await markConsumerSeen(group, name, keyspace);
  keyspace.notify('xgroup-createconsumer', key);
  return integer(1);
};

const deleteConsumer: SlotHandler = async (args, keyspace) => {
  const [key = noBytes, groupName = noBytes, name = noBytes] = args;
  const group = await requireGroup(requireStream(keyspace, key), key, groupName);
  const consumer = await group.findConsumer(name);
  if (consumer === undefined) return integer(0);
  await group.deleteConsumer(consumer);
  keyspace.notify('xgroup-delconsumer', key);
  return integer(consumer.pendingCount);
};

export const xgroup: Container<TransactionKeyspace> = buildContainer('xgroup', {
  create: {
    arity: -5,
    help: [
      '<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]',
      'Creates a group that reads the entries after the id.',
    ],
    execute: create,
  },
  setid: {
    arity: -5,
    help: ['<key> <group> <id|$> [ENTRIESREAD <count>]', 'Makes the group continue after the id.'],
    execute: setId,
  },
  destroy: {
    arity: 4,
    help: ['<key> <group>', 'Removes the group with its consumers and pending entries.'],
    execute: destroy,
  },
  createconsumer: {
    arity: 5,
    help: ['<key> <group> <consumer>', 'Adds a consumer to the group.'],
    execute: createConsumer,
  },
  delconsumer: {
    arity: 5,
    help: ['<key> <group> <consumer>', 'Removes the consumer with its pending entries.'],
    execute: deleteConsumer,
  },
});
