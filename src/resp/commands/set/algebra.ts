/** The set commands that compute intersections, unions and differences. */
import { noBytes } from '../../../bytes.js';
import { jobBudget, requireWithinBudget } from '../../../config/job-budget.js';
import type { Awaitable } from '../../../shard/values/awaitable.js';
import { newCollection } from '../../../shard/values/collections.js';
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { ElementBudget, entryOverheadBytes } from '../../../shard/values/stored-elements.js';
import type { WorkMeter } from '../../../shard/values/work-meter.js';
import {
  allKeys,
  CommandError,
  noKeys,
  type SlotCommand,
  type SlotHandler,
} from '../../command.js';
import {
  parseCountArg,
  findKeysAfterCount,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { storeResult } from '../support/key-changes.js';
import { setReply, findSetOrEmpty } from './members.js';

const define = createCommandBuilder('set');

/** Computes a set, and may stop once it has `countMax` members. */
type SetOperation = (
  sets: readonly SetValue[],
  work: WorkMeter,
  countMax: number,
) => Promise<SetValue>;

/** Throws KvError in advance if reading this many stored members would exceed the job's read limit. */
function requireRoom(work: WorkMeter, reads: number): void {
  if (work instanceof ElementBudget) work.requireRoom(reads * entryOverheadBytes);
}

/** Keeps the members of the first set that are in all other sets or, if `mustContain` is false, in none. */
function createFilter(mustContain: boolean): SetOperation {
  return async ([first, ...others], work, countMax) => {
    const result = newCollection('set', work);
    const [second] = others;
    if (first && second && second !== first && countMax > first.size)
      requireRoom(work, first.countStoredReads() + second.countStoredReads(first.size));
    const members = (await first?.members()) ?? [];
    await work.forEach(others, (other) => other.expect(members));
    for (const member of members) {
      if (result.size >= countMax) break;
      let isKept = true;
      for (let n = 0; isKept && n < others.length; n++)
        isKept = (await others[n]?.has(member)) === mustContain;
      if (isKept) await result.add(member);
    }
    return result;
  };
}

const intersection: SetOperation = async (sets, work, countMax) => {
  const smallestFirst = await work.sort(sets, (one, other) => one.size - other.size);
  return createFilter(true)(smallestFirst, work, countMax);
};

const union: SetOperation = async (sets, work, countMax) => {
  const result = newCollection('set', work);
  requireRoom(
    work,
    [...new Set(sets)].reduce((sum, set) => sum + set.countStoredReads(), 0),
  );
  for (const set of sets) {
    if (work.charge()) await work.pause();
    for (const member of await set.members()) {
      await result.add(member);
      if (result.size >= countMax) return result;
    }
  }
  return result;
};

const difference = createFilter(false);

function findSets(keys: readonly Buffer[], keyspace: TransactionKeyspace): Awaitable<SetValue[]> {
  return keyspace.work.map(keys, (key) => findSetOrEmpty(keyspace, key));
}

/** Creates the handler of SINTER, SUNION or SDIFF. */
function createReplyHandler(operation: SetOperation): SlotHandler {
  return async (sources, keyspace) => {
    const result = await operation(await findSets(sources, keyspace), keyspace.work, Infinity);
    return setReply(keyspace.work, await result.members());
  };
}

/** Creates the handler of SINTERSTORE, SUNIONSTORE or SDIFFSTORE. */
function createStoreHandler(operation: SetOperation, event: KeyspaceEvent): SlotHandler {
  return async ([target = noBytes, ...sources], keyspace) => {
    const sets = await findSets(sources, keyspace);
    if (operation === union) for (const { size } of sets) requireWithinBudget('records', size);
    const result = await operation(sets, keyspace.work, jobBudget.records + 1);
    requireWithinBudget('records', result.size);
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
    if (keyspace.work.charge()) await keyspace.work.pause();
    if (toUpperCase(args[index]) !== 'LIMIT' || index + 1 === args.length)
      throw new CommandError(syntaxError);
    limit = parseCountArg(args[index + 1], 0, "ERR LIMIT can't be negative");
  }
  const sets = await findSets(findKeysAfterCount(0)(args), keyspace);
  // LIMIT 0 means no limit.
  return integer((await intersection(sets, keyspace.work, limit === 0 ? Infinity : limit)).size);
}

export const setAlgebraCommands: readonly SlotCommand[] = [
  define.read('sinter', -2, createReplyHandler(intersection), { keys: allKeys, isBulk: true }),
  define.write('sinterstore', -3, createStoreHandler(intersection, 'sinterstore'), {
    keys: allKeys,
    permission: 'store',
    isBulk: true,
  }),
  define.read('sunion', -2, createReplyHandler(union), { keys: allKeys, isBulk: true }),
  define.write('sunionstore', -3, createStoreHandler(union, 'sunionstore'), {
    keys: allKeys,
    permission: 'store',
    isBulk: true,
  }),
  define.read('sdiff', -2, createReplyHandler(difference), { keys: allKeys, isBulk: true }),
  define.write('sdiffstore', -3, createStoreHandler(difference, 'sdiffstore'), {
    keys: allKeys,
    permission: 'store',
    isBulk: true,
  }),
  define.read('sintercard', -3, sintercard, {
    keys: noKeys,
    findKeys: findKeysAfterCount(1),
    isBulk: true,
  }),
];
