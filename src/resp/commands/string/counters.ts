/** The counter commands, such as INCR, which treat a string as a number. */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { fitsInLong, parseLongArg, notFloatError, parseLong } from '../../protocol/arguments.js';
import type { SlotCommand, SlotHandler } from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { bulk, integer, type Reply } from '../../protocol/reply.js';
import { LongDouble } from '../support/long-double.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { setKeepingExpiry, findShortString } from '../support/strings.js';

const define = createCommandBuilder('string');

function incrementBy(key: Buffer, increment: bigint, keyspace: TransactionKeyspace): Reply {
  const old = findShortString(keyspace, key);
  const sum = (old === undefined ? 0n : parseLongArg(old)) + increment;
  if (!fitsInLong(sum)) throw new CommandError('ERR increment or decrement would overflow');
  setKeepingExpiry(keyspace, key, Buffer.from(String(sum)), 'incrby');
  return integer(sum);
}

function decrementBy(key: Buffer, arg: Buffer | undefined, keyspace: TransactionKeyspace): Reply {
  const decrement = parseLongArg(arg);
  if (!fitsInLong(-decrement)) throw new CommandError('ERR decrement would overflow');
  return incrementBy(key, -decrement, keyspace);
}

function parseLongDouble(arg: Buffer | undefined): LongDouble {
  const value = LongDouble.parse(arg?.toString('latin1') ?? '0');
  if (value === undefined) throw new CommandError(notFloatError);
  return value;
}

function incrbyfloat(
  [key = noBytes, increment]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Reply {
  const sum = parseLongDouble(findShortString(keyspace, key)).plus(parseLongDouble(increment));
  if (sum === undefined) throw new CommandError('ERR increment would produce NaN or Infinity');
  const value = Buffer.from(String(sum));
  setKeepingExpiry(keyspace, key, value, 'incrbyfloat');
  return bulk(value);
}

/**
 * Creates a function that converts a command to the Raft log's increment operation, which bypasses
 * the command's handler. `sign` is 1 for INCR and INCRBY, and -1 for DECR and DECRBY.
 */
function createIncrementFastPath(sign: 1 | -1): SlotCommand['toWriteOperations'] {
  return (argv) => {
    const key = argv[1];
    const amount = argv[2];
    const delta = sign * Number(amount === undefined ? 1 : parseLong(amount.toString('latin1')));
    // Returning undefined leaves the command to its handler. The handler is needed for an amount
    // that is not an integer, or is beyond 2^53 and would be rounded.
    if (key === undefined || !Number.isSafeInteger(delta)) return undefined;
    return [{ kind: 'increment', key, delta, ttlMs: 0 }];
  };
}

const incr: SlotHandler = ([key = noBytes], keyspace) => incrementBy(key, 1n, keyspace);

const decr: SlotHandler = ([key = noBytes], keyspace) => incrementBy(key, -1n, keyspace);

const incrby: SlotHandler = ([key = noBytes, increment], keyspace) =>
  incrementBy(key, parseLongArg(increment), keyspace);

const decrby: SlotHandler = ([key = noBytes, decrement], keyspace) =>
  decrementBy(key, decrement, keyspace);

export const counterCommands: readonly SlotCommand[] = [
  define.write('incr', 2, incr, { toWriteOperations: createIncrementFastPath(1) }),
  define.write('decr', 2, decr, { toWriteOperations: createIncrementFastPath(-1) }),
  define.write('incrby', 3, incrby, { toWriteOperations: createIncrementFastPath(1) }),
  define.write('decrby', 3, decrby, { toWriteOperations: createIncrementFastPath(-1) }),
  define.write('incrbyfloat', 3, incrbyfloat),
];
