/**
 * The sorted-set commands that address members by name, at random, or at either end, such as ZADD,
 * ZRANDMEMBER and ZPOPMIN.
 */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import type { Scored } from '../../../shard/values/score-order.js';
import { scoredOf, type SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import {
  countIn,
  floatIn,
  integerIn,
  keysBehindCount,
  syntaxError,
  timeoutIn,
  upper,
} from '../../protocol/arguments.js';
import {
  allKeysButLast,
  CommandError,
  noKeys,
  type SlotCommand,
  type SlotHandler,
} from '../../command.js';
import {
  array,
  bulk,
  double,
  doubleText,
  integer,
  nil,
  nilArray,
  type Reply,
} from '../../protocol/reply.js';
import { elementScan } from '../support/element-scan.js';
import { randomChoice } from '../support/random-sample.js';
import { membersReply, pairOf } from '../support/scored-members.js';
import { createCommandBuilder, none, type CommandOptions } from '../support/command-builder.js';

const define = createCommandBuilder('sorted-set');

const addFlags = ['NX', 'XX', 'GT', 'LT', 'CH', 'INCR'];

function checkFlags(flags: ReadonlySet<string>, pairs: number): void {
  if (flags.has('NX') && flags.has('XX'))
    throw new CommandError('ERR XX and NX options at the same time are not compatible');
  if (['NX', 'GT', 'LT'].filter((flag) => flags.has(flag)).length > 1)
    throw new CommandError('ERR GT, LT, and/or NX options at the same time are not compatible');
  if (flags.has('INCR') && pairs > 1)
    throw new CommandError('ERR INCR option supports a single increment-element pair');
}

/** Returns a member's score after ZADD, or undefined if the flags prevent the update. */
function scoreAfter(
  old: number | undefined,
  given: number,
  flags: ReadonlySet<string>,
): number | undefined {
  if (old === undefined) return flags.has('XX') ? undefined : given;
  if (flags.has('NX')) return undefined;
  const score = flags.has('INCR') ? old + given : given;
  if (Number.isNaN(score)) throw new CommandError('ERR resulting score is not a number (NaN)');
  const isRefused = (flags.has('LT') && score >= old) || (flags.has('GT') && score <= old);
  return isRefused ? undefined : score;
}

export const zadd: SlotHandler = async ([key = none, ...words], keys) => {
  const flagsEnd = words.findIndex((word) => !addFlags.includes(upper(word)));
  const flags = new Set(words.slice(0, flagsEnd < 0 ? words.length : flagsEnd).map(upper));
  const pairs = flagsEnd < 0 ? [] : words.slice(flagsEnd);
  if (pairs.length === 0 || pairs.length % 2 !== 0) throw new CommandError(syntaxError);
  checkFlags(flags, pairs.length / 2);
  const scores = pairs.filter((_, at) => at % 2 === 0).map((word) => floatIn(word));
  const set = flags.has('XX') ? keys.find(key, 'zset') : keys.open(key, 'zset');
  let [added, updated, last]: [number, number, number | undefined] = [0, 0, undefined];
  for (const [at, given] of scores.entries()) {
    const member = pairs[2 * at + 1] ?? none;
    const old = await set?.score(member);
    last = scoreAfter(old, given, flags);
    if (last === undefined) continue;
    await set?.set(member, last);
    if (old === undefined) added++;
    else if (old !== last) updated++;
  }
  if (flags.has('INCR')) return last === undefined ? nil : double(last);
  return integer(flags.has('CH') ? added + updated : added);
};

const zincrby: SlotHandler = ([key = none, ...pair], keys) =>
  zadd([key, Buffer.from('INCR'), ...pair], keys);

const zrem: SlotHandler = async ([key = none, ...members], keys) => {
  const set = keys.find(key, 'zset');
  let removed = 0;
  for (const member of members) if ((await set?.delete(member)) === true) removed++;
  return integer(removed);
};

const zscore: SlotHandler = async ([key = none, member = none], keys) => {
  const score = await keys.find(key, 'zset')?.score(member);
  return score === undefined ? nil : double(score);
};

const zmscore: SlotHandler = async ([key = none, ...members], keys) => {
  const replies: Reply[] = [];
  for (const member of members) replies.push(await zscore([key, member], keys));
  return array(replies);
};

const zcard: SlotHandler = ([key = none], keys) => integer(keys.find(key, 'zset')?.size ?? 0);

const zrank: SlotHandler = async ([key = none, member = none], keys) => {
  const place = await keys.find(key, 'zset')?.rank(member);
  return place === undefined ? nil : integer(place);
};

const zrevrank: SlotHandler = async ([key = none, member = none], keys) => {
  const set = keys.find(key, 'zset');
  const place = await set?.rank(member);
  return set === undefined || place === undefined ? nil : integer(set.size - 1 - place);
};

type EndOfSet = 'MIN' | 'MAX';

const take = (set: SortedSetValue, end: EndOfSet, count: number): Promise<readonly Scored[]> =>
  set.take({ isReversed: end === 'MAX', count });

function popFrom(end: EndOfSet): SlotHandler {
  return async ([key = none, count, ...rest], keys) => {
    if (rest.length > 0) throw new CommandError(syntaxError);
    const length =
      count === undefined ? 1 : countIn(count, 0, 'ERR value is out of range, must be positive');
    const set = keys.find(key, 'zset');
    const taken = set === undefined ? [] : await take(set, end, length);
    return count === undefined ? array(taken.flatMap(pairOf)) : membersReply(taken, true);
  };
}

interface PopRequest {
  readonly names: readonly Buffer[];
  readonly end: EndOfSet;
  readonly count: number;
}

/** Parses the arguments of ZMPOP. */
function popRequest(words: readonly Buffer[]): PopRequest {
  const behind = countIn(words[0], 1, 'ERR numkeys should be greater than 0') + 1;
  const [endWord, option, countWord, ...rest] = words.slice(behind);
  const end = upper(endWord);
  if (end !== 'MIN' && end !== 'MAX') throw new CommandError(syntaxError);
  if (option !== undefined && (upper(option) !== 'COUNT' || countWord === undefined))
    throw new CommandError(syntaxError);
  const count =
    option === undefined ? 1 : countIn(countWord, 1, 'ERR count should be greater than 0');
  if (rest.length > 0) throw new CommandError(syntaxError);
  return { names: keysBehindCount(0)(words), end, count };
}

/**
 * Pops members from the first key that holds a sorted set. Returns undefined if none of the keys
 * exists.
 */
async function popFirst(
  { names, end, count }: PopRequest,
  keys: Keyspace,
): Promise<readonly [key: Reply, members: readonly (readonly Reply[])[]] | undefined> {
  for (const key of names) {
    const set = keys.find(key, 'zset');
    if (set !== undefined) return [bulk(key), (await take(set, end, count)).map(pairOf)];
  }
  return undefined;
}

/** Executes a parsed ZMPOP or BZMPOP, and builds its reply. */
async function popSome(request: PopRequest, keys: Keyspace): Promise<Reply> {
  const popped = await popFirst(request, keys);
  return popped === undefined ? nilArray : array([popped[0], array(popped[1].map(array))]);
}

const zrandmember: SlotHandler = async ([key = none, countWord, option, ...rest], keys) => {
  const count = countWord === undefined ? 1 : integerIn(countWord);
  const withScores = upper(option) === 'WITHSCORES';
  if (rest.length > 0 || (option !== undefined && !withScores)) throw new CommandError(syntaxError);
  const set = keys.find(key, 'zset');
  if (countWord === undefined) {
    const found = await set?.any(keys.random());
    return found === undefined ? nil : bulk(found.member);
  }
  if (set === undefined) return array([]);
  const { byteLength, size } = set;
  const source = {
    size,
    byteLength,
    nameOf: ({ member }: Scored) => member,
    one: (chance: number) => set.any(chance),
    all: () => set.select({}),
  };
  return membersReply(await randomChoice(source, count, keys.random), withScores);
};

const zscan = elementScan('zset', async (set, cursor, count) => {
  const { elements, next } = await set.scan(cursor, count);
  const members = elements.map(scoredOf);
  return {
    elements: members.map(({ member, score }) => [member, Buffer.from(doubleText(score))]),
    next,
  };
});

/** Creates the handler of BZPOPMIN or BZPOPMAX. The handler only validates the timeout, and replies nil to make the command block. */
function createBlockingPopHandler(end: EndOfSet): SlotHandler {
  return async (words, keys) => {
    timeoutIn(words.at(-1));
    const popped = await popFirst({ names: words.slice(0, -1), end, count: 1 }, keys);
    return popped === undefined ? nilArray : array([popped[0], ...popped[1].flat()]);
  };
}

const zmpop: SlotHandler = (words, keys) => popSome(popRequest(words), keys);

const bzmpop: SlotHandler = ([timeout, ...words], keys) => {
  const request = popRequest(words);
  timeoutIn(timeout);
  return popSome(request, keys);
};

const blockingPopOptions: CommandOptions<SlotCommand> = {
  keys: allKeysButLast,
  needsDiskSpace: false,
  forbiddenInScripts: true,
  blocking: { type: 'zset', keysMax: Infinity, timeoutIndex: -1 },
};

export const memberCommands: readonly SlotCommand[] = [
  define.write('zadd', -4, zadd, { permission: 'write', revealingOptionsIndex: 2 }),
  define.write('zincrby', 4, zincrby),
  define.write('zrem', -3, zrem, { needsDiskSpace: false }),
  define.read('zscore', 3, zscore),
  define.read('zmscore', -3, zmscore),
  define.read('zcard', 2, zcard),
  define.read('zrank', 3, zrank),
  define.read('zrevrank', 3, zrevrank),
  define.read('zrandmember', -2, zrandmember),
  define.read('zscan', -3, zscan),
  define.write('zpopmin', -2, popFrom('MIN'), { needsDiskSpace: false }),
  define.write('zpopmax', -2, popFrom('MAX'), { needsDiskSpace: false }),
  define.write('zmpop', -4, zmpop, {
    keys: noKeys,
    findKeys: keysBehindCount(1),
    needsDiskSpace: false,
  }),
  define.write('bzmpop', -5, bzmpop, {
    keys: noKeys,
    findKeys: keysBehindCount(2),
    needsDiskSpace: false,
    forbiddenInScripts: true,
    blocking: { type: 'zset', keysMax: Infinity, timeoutIndex: 1 },
  }),
  define.write('bzpopmin', -3, createBlockingPopHandler('MIN'), blockingPopOptions),
  define.write('bzpopmax', -3, createBlockingPopHandler('MAX'), blockingPopOptions),
];
