/** The set commands that compute intersections, unions and differences. */
import { noBytes } from '../../../bytes.js';
import { newCollection } from '../../../shard/values/collections.js';
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import {
  parseCountArg,
  findKeysAfterCount,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import {
  allKeys,
  CommandError,
  noKeys,
  type SlotCommand,
  type SlotHandler,
} from '../../command.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { setReply, findSetOrEmpty } from './members.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { storeResult } from '../support/key-changes.js';

const define = createCommandBuilder('set');

/**
 * Returns up to `countMax` members of the first set that are in all other sets or, if `mustContain`
 * is false, in none of them.
 */
async function filterMembers(
  [first, ...others]: readonly SetValue[],
  mustContain: boolean,
  countMax = Infinity,
): Promise<SetValue> {
  const result = newCollection('set');
  const members = (await first?.members()) ?? [];
  for (const other of others) other.expect(members);
  for (const member of members) {
    if (result.size >= countMax) break;
    let isKept = true;
    for (const other of others) isKept &&= (await other.has(member)) === mustContain;
    if (isKept) await result.add(member);
  }
  return result;
}

function intersection(sets: readonly SetValue[], countMax?: number): Promise<SetValue> {
  const smallestFirst = [...sets].sort((one, other) => one.size - other.size);
  return filterMembers(smallestFirst, true, countMax);
}

async function union(sets: readonly SetValue[]): Promise<SetValue> {
  const result = newCollection('set');
  for (const set of sets) for (const member of await set.members()) await result.add(member);
  return result;
}

const difference = (sets: readonly SetValue[]): Promise<SetValue> => filterMembers(sets, false);

type SetOperation = (sets: readonly SetValue[]) => Promise<SetValue>;

/** Creates the handler of SINTER, SUNION or SDIFF. */
function createReplyHandler(operation: SetOperation): SlotHandler {
  return async (sources, keyspace) => {
    const result = await operation(sources.map((key) => findSetOrEmpty(keyspace, key)));
    return setReply(await result.members());
  };
}

/** Creates the handler of SINTERSTORE, SUNIONSTORE or SDIFFSTORE. */
function createStoreHandler(operation: SetOperation, event: KeyspaceEvent): SlotHandler {
  return async ([target = noBytes, ...sources], keyspace) => {
    const result = await operation(sources.map((key) => findSetOrEmpty(keyspace, key)));
    storeResult(keyspace, target, result.size > 0 ? result : undefined, event);
    return integer(result.size);
  };
}

async function sintercard(args: readonly Buffer[], keyspace: TransactionKeyspace): Promise<Reply> {
  const count = parseCountArg(args[0], 1, 'ERR numkeys should be greater than 0');
  if (count >= args.length)
    throw new CommandError("ERR Number of keys can't be greater than number of args");
  let limit = 0;
  for (let index = count + 1; index < args.length; index += 2) {
    if (toUpperCase(args[index]) !== 'LIMIT' || index + 1 === args.length)
      throw new CommandError(syntaxError);
    limit = parseCountArg(args[index + 1], 0, "ERR LIMIT can't be negative");
  }
  const sets = findKeysAfterCount(0)(args).map((key) => findSetOrEmpty(keyspace, key));
  // LIMIT 0 means no limit.
  return integer((await intersection(sets, limit === 0 ? Infinity : limit)).size);
}

export const setAlgebraCommands: readonly SlotCommand[] = [
  define.read('sinter', -2, createReplyHandler(intersection), { keys: allKeys }),
  define.write('sinterstore', -3, createStoreHandler(intersection, 'sinterstore'), {
    keys: allKeys,
    permission: 'store',
  }),
  define.read('sunion', -2, createReplyHandler(union), { keys: allKeys }),
  define.write('sunionstore', -3, createStoreHandler(union, 'sunionstore'), {
    keys: allKeys,
    permission: 'store',
  }),
  define.read('sdiff', -2, createReplyHandler(difference), { keys: allKeys }),
  define.write('sdiffstore', -3, createStoreHandler(difference, 'sdiffstore'), {
    keys: allKeys,
    permission: 'store',
  }),
  define.read('sintercard', -3, sintercard, { keys: noKeys, findKeys: findKeysAfterCount(1) }),
];
