/** OBJECT, which reports the internal encoding that Redis would use for a value. */
import { KiB, noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { Value } from '../../../shard/values/value.js';
import { parseLong, toUpperCase, arityError } from '../../protocol/arguments.js';
import type { SlotCommand } from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, integer, nil, type Reply } from '../../protocol/reply.js';
import { listSubcommands } from '../support/subcommands.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

const helpLines = [
  'OBJECT <subcommand> [<key>]. Subcommands:',
  'ENCODING <key>',
  '    The name that Redis has for the form of a value of this type and size.',
  'FREQ <key>',
  '    An error: uses of keys are not counted.',
  'IDLETIME <key>',
  '    Always 0: uses of keys are not recorded.',
  'REFCOUNT <key>',
  '    Always 1.',
  'HELP',
  '    These lines.',
];

// The following limits are Redis' defaults for its compact encodings.

/** A hash with more fields is reported as a `hashtable`. */
const hashSizeMax = 512;
/** A set of integers with more members is no longer reported as an `intset`. */
const setSizeMax = 512;
/** A sorted set with more members is reported as a `skiplist`. */
const sortedSetSizeMax = 128;
/** A hash, set or sorted set with a longer element is not reported as a `listpack`. */
const elementBytesMax = 64;
/** A set with more members is not reported as a `listpack`. */
const listpackSetSizeMax = 128;
/** A larger list is reported as a `quicklist`. */
const listpackListBytesMax = 8 * KiB;
const embstrBytesMax = 44;

const isInteger = (bytes: Buffer): boolean =>
  bytes.byteLength <= 20 && parseLong(bytes.toString('latin1')) !== undefined;
const fitsInListpack = ({ byteLength }: Buffer): boolean => byteLength <= elementBytesMax;

async function findRedisEncoding(value: Value): Promise<string> {
  if (Buffer.isBuffer(value)) {
    if (isInteger(value)) return 'int';
    return value.byteLength <= embstrBytesMax ? 'embstr' : 'raw';
  }
  switch (value.type) {
    case 'string':
      return 'raw';
    case 'stream':
      return 'stream';
    case 'list':
      return value.byteLength <= listpackListBytesMax ? 'listpack' : 'quicklist';
    case 'hash': {
      const isSmall =
        value.size <= hashSizeMax &&
        (await value.entries()).every(
          (field) => fitsInListpack(field[0]) && fitsInListpack(field[1]),
        );
      if (!isSmall) return 'hashtable';
      return value.expiringCount > 0 ? 'listpackex' : 'listpack';
    }
    case 'set': {
      if (value.size > setSizeMax) return 'hashtable';
      const members = await value.members();
      if (members.every(isInteger)) return 'intset';
      const isSmall = value.size <= listpackSetSizeMax && members.every(fitsInListpack);
      return isSmall ? 'listpack' : 'hashtable';
    }
    case 'zset': {
      const isSmall =
        value.size <= sortedSetSizeMax &&
        (await value.select({})).every(({ member }) => fitsInListpack(member));
      return isSmall ? 'listpack' : 'skiplist';
    }
  }
}

const subcommandHandlers: Readonly<Record<string, (value: Value) => Reply | Promise<Reply>>> = {
  ENCODING: async (value) => bulk(await findRedisEncoding(value)),
  REFCOUNT: () => integer(1),
  IDLETIME: () => integer(0),
  FREQ: () => {
    throw new CommandError(
      'ERR An LFU maxmemory policy is not selected, access frequency not tracked.',
    );
  },
};

function object(args: readonly Buffer[], keyspace: TransactionKeyspace): Reply | Promise<Reply> {
  const [arg, key = noBytes] = args;
  const name = toUpperCase(arg);
  const handler = subcommandHandlers[name];
  if (handler === undefined && name !== 'HELP')
    throw new CommandError(
      `ERR unknown subcommand '${arg?.toString('latin1').slice(0, 128) ?? ''}'. Try OBJECT HELP.`,
    );
  if (args.length !== (handler === undefined ? 1 : 2))
    throw arityError(`object|${name.toLowerCase()}`);
  if (handler === undefined) return array(helpLines.map((text) => ({ kind: 'status', text })));
  const value = keyspace.get(key);
  return value === undefined ? nil : handler(value);
}

export const objectCommand: SlotCommand = define.read('object', -2, object, {
  keys: [2, 2, 1],
  subcommands: listSubcommands({ encoding: 3, refcount: 3, idletime: 3, freq: 3, help: 2 }),
});
