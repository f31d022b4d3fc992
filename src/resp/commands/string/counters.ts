/** The counter commands, such as INCR, which treat a string as a number. */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { isLong, longIn, notFloat, parseLong } from '../../protocol/arguments.js';
import { CommandError, type SlotCommand, type SlotHandler } from '../../command.js';
import { bulk, integer, type Reply } from '../../protocol/reply.js';
import { LongDouble } from '../support/long-double.js';
import { createCommandBuilder, none } from '../support/command-builder.js';
import { keepExpiry } from '../support/strings.js';

const define = createCommandBuilder('string');

function add(key: Buffer, increment: bigint, keys: Keyspace): Reply {
  const old = keys.find(key, 'string');
  const sum = (old === undefined ? 0n : longIn(old)) + increment;
  if (!isLong(sum)) throw new CommandError('ERR increment or decrement would overflow');
  keepExpiry(keys, key, Buffer.from(String(sum)));
  return integer(sum);
}

function subtract(key: Buffer, word: Buffer | undefined, keys: Keyspace): Reply {
  const decrement = longIn(word);
  if (!isLong(-decrement)) throw new CommandError('ERR decrement would overflow');
  return add(key, -decrement, keys);
}

function floatOf(word: Buffer | undefined): LongDouble {
  const value = LongDouble.parse(word?.toString('latin1') ?? '0');
  if (value === undefined) throw new CommandError(notFloat);
  return value;
}

function incrbyfloat([key = none, increment]: readonly Buffer[], keys: Keyspace): Reply {
  const sum = floatOf(keys.find(key, 'string')).plus(floatOf(increment));
  if (sum === undefined) throw new CommandError('ERR increment would produce NaN or Infinity');
  const value = Buffer.from(String(sum));
  keepExpiry(keys, key, value);
  return bulk(value);
}

/** Creates the fast path of INCR and INCRBY (sign 1), or of DECR and DECRBY (sign -1). */
function createIncrementConverter(sign: 1 | -1): SlotCommand['toWriteOperation'] {
  return (argv) => {
    const key = argv[1];
    const amount = argv[2];
    const delta = sign * Number(amount === undefined ? 1 : parseLong(amount.toString('latin1')));
    // The handler deals with amounts beyond 2^53, which a number would round, and with amounts that are not integers.
    if (key === undefined || !Number.isSafeInteger(delta)) return undefined;
    return { kind: 'increment', key, delta, ttlMs: 0 };
  };
}

const incr: SlotHandler = ([key = none], keys) => add(key, 1n, keys);

const decr: SlotHandler = ([key = none], keys) => add(key, -1n, keys);

const incrby: SlotHandler = ([key = none, increment], keys) => add(key, longIn(increment), keys);

const decrby: SlotHandler = ([key = none, decrement], keys) => subtract(key, decrement, keys);

export const numberCommands: readonly SlotCommand[] = [
  define.write('incr', 2, incr, { toWriteOperation: createIncrementConverter(1) }),
  define.write('decr', 2, decr, { toWriteOperation: createIncrementConverter(-1) }),
  define.write('incrby', 3, incrby, { toWriteOperation: createIncrementConverter(1) }),
  define.write('decrby', 3, decrby, { toWriteOperation: createIncrementConverter(-1) }),
  define.write('incrbyfloat', 3, incrbyfloat),
];
