/** The set commands that compute intersections, unions and differences. */
import { newCollection } from '../../../shard/values/collections.js';
import type { Keyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { countIn, keysBehindCount, syntaxError, upper } from '../../protocol/arguments.js';
import {
  allKeys,
  CommandError,
  noKeys,
  type SlotCommand,
  type SlotHandler,
} from '../../command.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { membersReply, setOf } from './members.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('set');

/**
 * Returns up to `countMax` members of the first set that are in all other sets or, if `mustContain`
 * is false, in none of them.
 */
async function sifted(
  [first, ...others]: readonly SetValue[],
  have: boolean,
  countMax = Infinity,
): Promise<SetValue> {
  const result = newCollection('set');
  for (const member of (await first?.members()) ?? []) {
    if (result.size >= countMax) break;
    let isFound = true;
    for (const other of others) isFound &&= (await other.has(member)) === have;
    if (isFound) await result.add(member);
  }
  return result;
}

function intersection(sets: readonly SetValue[], countMax?: number): Promise<SetValue> {
  const smallestFirst = [...sets].sort((one, other) => one.size - other.size);
  return sifted(smallestFirst, true, countMax);
}

async function union(sets: readonly SetValue[]): Promise<SetValue> {
  const result = newCollection('set');
  for (const set of sets) for (const member of await set.members()) await result.add(member);
  return result;
}

const difference = (sets: readonly SetValue[]): Promise<SetValue> => sifted(sets, false);

type SetOperation = (sets: readonly SetValue[]) => Promise<SetValue>;

/** Creates the handler of SINTER, SUNION or SDIFF. */
function createReplyHandler(operation: SetOperation): SlotHandler {
  return async (sources, keys) => {
    const result = await operation(sources.map((key) => setOf(keys, key)));
    return membersReply(await result.members());
  };
}

/** Creates the handler of SINTERSTORE, SUNIONSTORE or SDIFFSTORE. */
function createStoreHandler(operation: SetOperation): SlotHandler {
  return async ([target = none, ...sources], keys) => {
    const result = await operation(sources.map((key) => setOf(keys, key)));
    // Storing an empty set deletes the key.
    keys.set(target, result);
    return integer(result.size);
  };
}

async function sintercard(words: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  const count = countIn(words[0], 1, 'ERR numkeys should be greater than 0');
  if (count >= words.length)
    throw new CommandError("ERR Number of keys can't be greater than number of args");
  let limit = 0;
  for (let at = count + 1; at < words.length; at += 2) {
    if (upper(words[at]) !== 'LIMIT' || at + 1 === words.length)
      throw new CommandError(syntaxError);
    limit = countIn(words[at + 1], 0, "ERR LIMIT can't be negative");
  }
  const sets = keysBehindCount(0)(words).map((key) => setOf(keys, key));
  // LIMIT 0 means no limit.
  return integer((await intersection(sets, limit === 0 ? Infinity : limit)).size);
}

export const setAlgebra: readonly SlotCommand[] = [
  define.read('sinter', -2, createReplyHandler(intersection), { keys: allKeys }),
  define.write('sinterstore', -3, createStoreHandler(intersection), {
    keys: allKeys,
    permission: 'store',
  }),
  define.read('sunion', -2, createReplyHandler(union), { keys: allKeys }),
  define.write('sunionstore', -3, createStoreHandler(union), {
    keys: allKeys,
    permission: 'store',
  }),
  define.read('sdiff', -2, createReplyHandler(difference), { keys: allKeys }),
  define.write('sdiffstore', -3, createStoreHandler(difference), {
    keys: allKeys,
    permission: 'store',
  }),
  define.read('sintercard', -3, sintercard, { keys: noKeys, findKeys: keysBehindCount(1) }),
];
