/**
 * The HyperLogLog commands PFADD, PFCOUNT and PFMERGE, which estimate the number of distinct
 * elements.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { allKeys, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { integer, ok, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { setKeepingExpiry, findShortString } from '../support/strings.js';
import { HyperLogLog } from './sketch.js';

const define = createCommandBuilder('hyperloglog');

/** The `WorkMeter` cost of one pass over a sketch's registers. */
const sketchUnits = 50;

function findSketch(key: Buffer, keyspace: TransactionKeyspace): HyperLogLog | undefined {
  const value = findShortString(keyspace, key);
  if (value === undefined) return undefined;
  keyspace.work.charge(sketchUnits);
  const found = decodeSketch(value);
  if (found === undefined)
    throw new CommandError('WRONGTYPE Key is not a valid HyperLogLog string value.');
  return found;
}

function decodeSketch(value: Buffer): HyperLogLog | undefined {
  try {
    return HyperLogLog.decode(value);
  } catch (cause) {
    if (cause instanceof RangeError)
      throw new CommandError('INVALIDOBJ Corrupted HLL object detected');
    throw cause;
  }
}

async function pfadd(
  [key = noBytes, ...elements]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const old = findSketch(key, keyspace);
  const sketch = old ?? new HyperLogLog();
  keyspace.work.charge(sketchUnits);
  const hasChanged = await sketch.addAll(elements, keyspace.work);
  if (old !== undefined && !hasChanged) return integer(0);
  setKeepingExpiry(keyspace, key, sketch.encode(), 'pfadd');
  return integer(1);
}

async function mergeSketches(
  args: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<HyperLogLog> {
  const union = new HyperLogLog();
  keyspace.work.charge(sketchUnits);
  await keyspace.work.forEach(args, (key) => {
    const sketch = findSketch(key, keyspace);
    if (sketch !== undefined) union.merge(sketch);
  });
  return union;
}

const pfcount: SlotHandler = async (args, keyspace) =>
  integer((await mergeSketches(args, keyspace)).count());

const pfmerge: SlotHandler = async (args, keyspace) => {
  setKeepingExpiry(
    keyspace,
    args[0] ?? noBytes,
    (await mergeSketches(args, keyspace)).encode(),
    'pfadd',
  );
  return ok;
};

export const hyperLogLogCommands: readonly SlotCommand[] = [
  define.write('pfadd', -2, pfadd, { isBulk: true }),
  define.read('pfcount', -2, pfcount, { keys: allKeys, isBulk: true }),
  define.write('pfmerge', -2, pfmerge, { keys: allKeys, permission: 'store', isBulk: true }),
];
