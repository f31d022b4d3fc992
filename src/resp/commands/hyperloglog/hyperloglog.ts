/**
 * The HyperLogLog commands PFADD, PFCOUNT and PFMERGE, which estimate the number of distinct
 * elements.
 */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { allKeys, CommandError, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer, ok, type Reply } from '../../protocol/reply.js';
import { HyperLogLog } from './sketch.js';
import { createCommandBuilder, none } from '../support/command-builder.js';
import { keepExpiry } from '../support/strings.js';

const define = createCommandBuilder('hyperloglog');

function find(key: Buffer, keys: Keyspace): HyperLogLog | undefined {
  const value = keys.find(key, 'string');
  if (value === undefined) return undefined;
  const found = decoded(value);
  if (found === undefined)
    throw new CommandError('WRONGTYPE Key is not a valid HyperLogLog string value.');
  return found;
}

function decoded(value: Buffer): HyperLogLog | undefined {
  try {
    return HyperLogLog.decode(value);
  } catch (problem) {
    if (problem instanceof RangeError)
      throw new CommandError('INVALIDOBJ Corrupted HLL object detected');
    throw problem;
  }
}

function pfadd([key = none, ...elements]: readonly Buffer[], keys: Keyspace): Reply {
  const old = find(key, keys);
  const log = old ?? new HyperLogLog();
  const changes = elements.filter((element) => log.add(element)).length;
  if (old !== undefined && changes === 0) return integer(0);
  keepExpiry(keys, key, log.encode());
  return integer(1);
}

function merged(words: readonly Buffer[], keys: Keyspace): HyperLogLog {
  const all = new HyperLogLog();
  for (const log of words.map((key) => find(key, keys))) if (log !== undefined) all.merge(log);
  return all;
}

const pfcount: SlotHandler = (words, keys) => integer(merged(words, keys).count());

const pfmerge: SlotHandler = (words, keys) => {
  keepExpiry(keys, words[0] ?? none, merged(words, keys).encode());
  return ok;
};

export const hyperLogLogCommands: readonly SlotCommand[] = [
  define.write('pfadd', -2, pfadd),
  define.read('pfcount', -2, pfcount, { keys: allKeys }),
  define.write('pfmerge', -2, pfmerge, { keys: allKeys, permission: 'store' }),
];
