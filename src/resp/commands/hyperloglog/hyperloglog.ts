/**
 * The HyperLogLog commands PFADD, PFCOUNT and PFMERGE, which estimate the number of distinct
 * elements.
 */
import { noBytes } from '../../../bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { allKeys, CommandError, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer, ok, type Reply } from '../../protocol/reply.js';
import { HyperLogLog } from './sketch.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { setKeepingExpiry } from '../support/strings.js';

const define = createCommandBuilder('hyperloglog');

function findSketch(key: Buffer, keyspace: TransactionKeyspace): HyperLogLog | undefined {
  const value = keyspace.find(key, 'string');
  if (value === undefined) return undefined;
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

function pfadd(
  [key = noBytes, ...elements]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Reply {
  const old = findSketch(key, keyspace);
  const sketch = old ?? new HyperLogLog();
  const changes = elements.filter((element) => sketch.add(element)).length;
  if (old !== undefined && changes === 0) return integer(0);
  setKeepingExpiry(keyspace, key, sketch.encode(), 'pfadd');
  return integer(1);
}

function mergeSketches(args: readonly Buffer[], keyspace: TransactionKeyspace): HyperLogLog {
  const union = new HyperLogLog();
  for (const sketch of args.map((key) => findSketch(key, keyspace)))
    if (sketch !== undefined) union.merge(sketch);
  return union;
}

const pfcount: SlotHandler = (args, keyspace) => integer(mergeSketches(args, keyspace).count());

const pfmerge: SlotHandler = (args, keyspace) => {
  setKeepingExpiry(keyspace, args[0] ?? noBytes, mergeSketches(args, keyspace).encode(), 'pfadd');
  return ok;
};

export const hyperLogLogCommands: readonly SlotCommand[] = [
  define.write('pfadd', -2, pfadd),
  define.read('pfcount', -2, pfcount, { keys: allKeys }),
  define.write('pfmerge', -2, pfmerge, { keys: allKeys, permission: 'store' }),
];
