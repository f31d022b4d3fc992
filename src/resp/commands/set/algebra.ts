/** The set commands that compute intersections, unions and differences. */
import { noBytes, toMapKey } from '../../../runtime/bytes.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import { newCollection } from '../../../shard/values/collections.js';
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { detachFromPage } from '../../../shard/values/pages.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { entryOverheadBytes, type StoredElements } from '../../../shard/values/stored-elements.js';
import type { WorkMeter } from '../../../shard/values/work-meter.js';
import { allKeys, noKeys, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import {
  parseCountArg,
  findKeysAfterCount,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { storeResult } from '../support/key-changes.js';
import { findSetOrEmpty, toSetReply } from './members.js';
import { buildPagedReply } from '../support/paged-reply.js';
import { countIntersection, filterMembers, iterateIntersection } from '../support/intersection.js';

const define = createCommandBuilder('set');

/**
 * Yields the members of the result page by page. It stops reading when its caller stops iterating.
 */
type SetOperation = (
  sets: readonly SetValue[],
  work: WorkMeter,
) => AsyncGenerator<readonly Buffer[]>;

const intersection: SetOperation = iterateIntersection;

const difference: SetOperation = (sets) => filterMembers(sets, false);

const union: SetOperation = async function* (sets, work) {
  const seen = new Set<string>();
  for (const set of sets) set.stored?.requireRoom(set.size * entryOverheadBytes);
  for (const set of new Set(sets)) {
    if (work.charge()) await work.pause();
    for await (const page of set.iterate()) {
      const isNew = (member: Buffer): boolean => seen.size < seen.add(toMapKey(member)).size;
      const added = await work.filter(page, isNew);
      // The caller limits the bytes of the members, so only their entries in `seen` are charged here.
      set.stored?.chargeRetained(0, added.length);
      yield detachFromPage(added, page);
    }
  }
};

function findSets(keys: readonly Buffer[], keyspace: TransactionKeyspace): Awaitable<SetValue[]> {
  return keyspace.work.map(keys, (key) => findSetOrEmpty(keyspace, key));
}

/** Returns the records of any expanded set, through which the job's read limit is charged. */
function findStored(sets: readonly SetValue[]): StoredElements | undefined {
  return sets.find(({ stored }) => stored !== undefined)?.stored;
}

/** Creates the handler of SINTER, SUNION or SDIFF. */
function createReplyHandler(operation: SetOperation): SlotHandler {
  return async (sources, keyspace, _job, version) => {
    const sets = await findSets(sources, keyspace);
    const pages = operation(sets, keyspace.work);
    return buildPagedReply(keyspace.work, version, {
      stored: findStored(sets),
      pages,
      toReply: toSetReply,
    });
  };
}

/** Creates the handler of SINTERSTORE, SUNIONSTORE or SDIFFSTORE. */
function createStoreHandler(operation: SetOperation, event: KeyspaceEvent): SlotHandler {
  return async ([target = noBytes, ...sources], keyspace) => {
    const sets = await findSets(sources, keyspace);
    if (operation === union)
      keyspace.announceElements(sets.reduce((most, { size }) => Math.max(most, size), 0));
    const stored = findStored(sets);
    const result = newCollection('set', keyspace.work);
    for await (const page of operation(sets, keyspace.work)) {
      for (const member of page) await result.add(member);
      keyspace.announceElements(result.size);
      // A union has already charged the overhead of each member.
      const entries = operation === union ? 0 : page.length;
      const bytes = page.reduce((sum, { length }) => sum + length, 0);
      stored?.chargeRetained(bytes, entries);
    }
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
  return integer(await countIntersection(sets, keyspace.work, limit === 0 ? Infinity : limit));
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
