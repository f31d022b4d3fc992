/** XINFO, which describes a stream, its groups and their consumers. */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { unknownCount, type ConsumerGroup } from '../../../shard/values/stream/consumer-group.js';
import type { StreamValue } from '../../../shard/values/stream/stream-value.js';
import type { WorkMeter } from '../../../shard/values/work-meter.js';
import type { SlotHandler } from '../../definition/command.js';
import { parseIntegerArg, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, fieldsReply, integer, nil, type Reply } from '../../protocol/reply.js';
import { buildContainer, type Container } from '../support/subcommands.js';
import {
  entryReply,
  idReply,
  requireGroup,
  subcommandSyntaxError,
  toEntryReplies,
} from './support.js';
import { neverActive } from '../../../shard/values/stream/stream-codec.js';

type Fields = Readonly<Record<string, Reply>>;

const defaultFullCount = 10;
/** Quorate has no radix tree. It reports the size that one would have with this many entries per key. */
const entriesPerRadixKey = 100;

function requireStream(keyspace: TransactionKeyspace, key: Buffer): StreamValue {
  const stream = keyspace.find(key, 'stream');
  if (stream === undefined) throw new CommandError('ERR no such key');
  return stream;
}

function describeProgress({ state, lag }: ConsumerGroup): Fields {
  return {
    'last-delivered-id': idReply(state.lastDeliveredId),
    'entries-read': state.entriesRead === unknownCount ? nil : integer(state.entriesRead),
    lag: lag === undefined ? nil : integer(lag),
  };
}

function describeHead({ head }: StreamValue): Fields {
  const radixKeys = Math.ceil(head.length / entriesPerRadixKey);
  return {
    length: integer(head.length),
    'radix-tree-keys': integer(radixKeys),
    'radix-tree-nodes': integer(radixKeys + 1),
    'last-generated-id': idReply(head.lastId),
    'max-deleted-entry-id': idReply(head.deletedIdMax),
    'entries-added': integer(head.entriesAdded),
    'recorded-first-entry-id': idReply(head.firstId),
  };
}

/** Describes a group for FULL, with up to `count` entries in each list of pending entries. */
async function describeGroupFully(
  group: ConsumerGroup,
  count: number,
  work: WorkMeter,
): Promise<Reply> {
  const consumers: Reply[] = [];
  for (const consumer of await group.listConsumers()) {
    if (work.charge()) await work.pause();
    const owned = await work.map(await group.listPending({ consumer }, count), (each) =>
      array([idReply(each.id), integer(each.deliveredMs), integer(each.deliveryCount)]),
    );
    consumers.push(
      fieldsReply({
        name: bulk(consumer.name),
        'seen-time': integer(consumer.seenMs),
        'active-time': integer(consumer.activeMs),
        'pel-count': integer(consumer.pendingCount),
        pending: array(owned),
      }),
    );
  }
  const pending = await work.map(
    await group.listPending({}, count),
    ({ id, consumerName, deliveredMs, deliveryCount }) =>
      array([idReply(id), bulk(consumerName), integer(deliveredMs), integer(deliveryCount)]),
  );
  return fieldsReply({
    name: bulk(group.name),
    ...describeProgress(group),
    'pel-count': integer(group.state.pendingCount),
    pending: array(pending),
    consumers: array(consumers),
  });
}

const describeStream: SlotHandler = async ([key = noBytes, ...options], keyspace) => {
  const stream = requireStream(keyspace, key);
  if (options.length === 0) {
    const [[first], [last]] = [
      await stream.select({ count: 1 }),
      await stream.select({ count: 1, reverse: true }),
    ];
    return fieldsReply({
      ...describeHead(stream),
      groups: integer(stream.head.groupCount),
      'first-entry': first === undefined ? nil : entryReply(first),
      'last-entry': last === undefined ? nil : entryReply(last),
    });
  }
  const hasCount = options.length === 3 && toUpperCase(options[1]) === 'COUNT';
  if (toUpperCase(options[0]) !== 'FULL' || (options.length > 1 && !hasCount))
    throw subcommandSyntaxError('XINFO', 'STREAM');
  const given = hasCount ? parseIntegerArg(options[2]) : defaultFullCount;
  const count = given < 0 ? defaultFullCount : given === 0 ? Infinity : given;
  const entries = await toEntryReplies(keyspace.work, await stream.select({ count }));
  const groups: Reply[] = [];
  for (const group of await stream.listGroups())
    groups.push(await describeGroupFully(group, count, keyspace.work));
  return fieldsReply({ ...describeHead(stream), entries: array(entries), groups: array(groups) });
};

const describeGroups: SlotHandler = async ([key = noBytes], keyspace) =>
  array(
    await keyspace.work.map(await requireStream(keyspace, key).listGroups(), (group) =>
      fieldsReply({
        name: bulk(group.name),
        consumers: integer(group.state.consumerCount),
        pending: integer(group.state.pendingCount),
        ...describeProgress(group),
      }),
    ),
  );

const describeConsumers: SlotHandler = async ([key = noBytes, groupName = noBytes], keyspace) => {
  const group = await requireGroup(requireStream(keyspace, key), key, groupName);
  return array(
    await keyspace.work.map(
      await group.listConsumers(),
      ({ name, pendingCount, seenMs, activeMs }) =>
        fieldsReply({
          name: bulk(name),
          pending: integer(pendingCount),
          idle: integer(Math.max(0, keyspace.nowMs - seenMs)),
          inactive: integer(activeMs === neverActive ? -1 : Math.max(0, keyspace.nowMs - activeMs)),
        }),
    ),
  );
};

export const xinfo: Container<TransactionKeyspace> = buildContainer('xinfo', {
  stream: {
    arity: -3,
    help: [
      '<key> [FULL [COUNT <count>]]',
      'Describes the stream; with FULL also its entries and groups.',
    ],
    execute: describeStream,
  },
  groups: { arity: 3, help: ['<key>', 'Lists the groups of the stream.'], execute: describeGroups },
  consumers: {
    arity: 4,
    help: ['<key> <group>', 'Lists the consumers of the group.'],
    execute: describeConsumers,
  },
});
