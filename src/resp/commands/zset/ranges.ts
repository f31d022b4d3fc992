/**
 * The sorted-set commands that address a range by rank, by score or lexicographically, such as
 * ZRANGE and ZCOUNT.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import {
  lowestBound,
  highestBound,
  isBefore,
  type RangeBound,
  type ScoreRange,
  type Selection,
} from '../../../shard/values/score-order.js';
import type { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import { cheapStepUnits } from '../../../shard/values/work-meter.js';
import { firstTwoKeys, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import {
  parseFloatArg,
  parseIntegerArg,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, integer } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { storeSortedSet, toMemberScorePair } from '../support/scored-members.js';
import { buildPagedReply, computeReplyBytesMin } from '../support/paged-reply.js';

const define = createCommandBuilder('sorted-set');

type RangeKind = 'rank' | 'score' | 'lex';

interface RangeOptions {
  order?: RangeKind | undefined;
  isReversed?: boolean | undefined;
  withScores?: boolean;
  offset?: number;
  /** The count of the LIMIT option. A negative count means all members. */
  count?: number;
}

/**
 * Parses the options of a range command. `implied` holds the options that the command's name
 * implies, such as REV for ZREVRANGE.
 */
function parseRangeOptions(
  args: readonly Buffer[],
  implied: RangeOptions,
  isStored: boolean,
): RangeOptions {
  // Starting with every field keeps one V8 hidden class, whichever options follow.
  const { order: impliedOrder, isReversed } = implied;
  const options: RangeOptions = {
    order: impliedOrder,
    isReversed,
    withScores: false,
    offset: 0,
    count: -1,
  };
  for (let index = 0; index < args.length; index++) {
    const name = toUpperCase(args[index]);
    if (name === 'WITHSCORES' && !isStored) options.withScores = true;
    else if (name === 'LIMIT' && index + 2 < args.length) {
      options.offset = parseIntegerArg(args[++index]);
      options.count = parseIntegerArg(args[++index]);
    } else if (name === 'REV' && options.isReversed === undefined) options.isReversed = true;
    else if (name === 'BYSCORE' && options.order === undefined) options.order = 'score';
    else if (name === 'BYLEX' && options.order === undefined) options.order = 'lex';
    else throw new CommandError(syntaxError);
  }
  const { order = 'rank', count = -1, withScores } = options;
  if (order === 'rank' && count !== -1)
    throw new CommandError(
      `${syntaxError}, LIMIT is only supported in combination with either BYSCORE or BYLEX`,
    );
  if (order === 'lex' && withScores === true)
    throw new CommandError(`${syntaxError}, WITHSCORES not supported in combination with BYLEX`);
  return options;
}

/** Returns one bound of a lexicographical range, among the members that have the given score. */
type LexBound = (score: number) => RangeBound;

/** Resolves a parsed range against a sorted set, and returns which members to select. */
type RangeResolver = (set: SortedSetValue) => Awaitable<Selection>;

/** A bound that starts with this byte is not part of the range. */
const exclusiveMarker = '('.charCodeAt(0);
/** A lexicographical bound that starts with this byte is part of the range. */
const inclusiveMarker = '['.charCodeAt(0);

/** Parses a score bound, such as `1.5` (inclusive), `(1.5` (exclusive) or `-inf`. */
function parseScoreBound(arg: Buffer, isUpperBound: boolean): RangeBound {
  const isExclusive = arg[0] === exclusiveMarker;
  const score = parseFloatArg(isExclusive ? arg.subarray(1) : arg, 'ERR min or max is not a float');
  return { score, isAfter: isUpperBound !== isExclusive };
}

/**
 * Parses a lexicographical bound: `[member` (inclusive), `(member` (exclusive), `-` (before all
 * members) or `+` (after all members).
 */
function parseLexBound(arg: Buffer, isUpperBound: boolean): LexBound {
  const text = arg.toString('latin1');
  if (text === '-') return () => lowestBound;
  if (text === '+') return () => highestBound;
  const isExclusive = arg[0] === exclusiveMarker;
  if (!isExclusive && arg[0] !== inclusiveMarker)
    throw new CommandError('ERR min or max not valid string range item');
  const member = arg.subarray(1);
  return (score) => ({ score, member, isAfter: isUpperBound !== isExclusive });
}

/** Parses an inclusive range of zero-based ranks. Negative ranks count from the end. */
function parseRankRange(
  [firstArg, lastArg]: readonly Buffer[],
  isReversed: boolean,
): RangeResolver {
  const [first, last] = [parseIntegerArg(firstArg), parseIntegerArg(lastArg)];
  return ({ size }) => {
    const from = Math.max(0, first < 0 ? first + size : first);
    const to = Math.min(size, (last < 0 ? last + size : last) + 1);
    return { isReversed, offset: from, count: Math.max(0, to - from) };
  };
}

/**
 * Parses the two bounds of a range. For a reversed range by score or by member, the upper bound
 * comes first.
 */
function parseRange(
  bounds: readonly Buffer[],
  { order = 'rank', isReversed = false, offset = 0, count = -1 }: RangeOptions,
): RangeResolver {
  if (order === 'rank') return parseRankRange(bounds, isReversed);
  const [min = noBytes, max = noBytes] = isReversed ? bounds.toReversed() : bounds;
  const paging = { isReversed, offset, count: offset < 0 ? 0 : count < 0 ? Infinity : count };
  if (order === 'score') {
    const range = { from: parseScoreBound(min, false), to: parseScoreBound(max, true), ...paging };
    return () => range;
  }
  const [from, to] = [parseLexBound(min, false), parseLexBound(max, true)];
  return async (set) => {
    if (set.stored === undefined) return { ...(await resolveLexRange(set, from, to)), ...paging };
    const [{ score } = { score: 0 }] = await set.select({ count: 1 });
    return { from: from(score), to: to(score), ...paging };
  };
}

/**
 * Resolves a lexicographical range in a sorted set whose members may have different scores. As in
 * Redis, the members stay in score order, but only their names are compared with the bounds.
 */
async function resolveLexRange(
  set: SortedSetValue,
  from: LexBound,
  to: LexBound,
): Promise<ScoreRange> {
  const all = await set.select({});
  let index = 0;
  const advanceTo = async (bound: LexBound): Promise<RangeBound> => {
    for (let each = all[index]; each !== undefined; each = all[++index]) {
      if (!isBefore(each, bound(each.score))) return { ...each, isAfter: false };
      if (set.work.charge(cheapStepUnits)) await set.work.pause();
    }
    return highestBound;
  };
  return { from: await advanceTo(from), to: await advanceTo(to) };
}

function createRangeHandler(implied: RangeOptions): SlotHandler {
  return async (
    [key = noBytes, first = noBytes, last = noBytes, ...rest],
    keyspace,
    _job,
    version,
  ) => {
    const options = parseRangeOptions(rest, implied, false);
    const range = parseRange([first, last], options);
    const set = keyspace.find(key, 'zset');
    if (set === undefined) return array([]);
    const selection = await range(set);
    return buildPagedReply(keyspace.work, version, {
      stored: set.stored,
      pages: set.iterate(selection),
      toReply: (page) =>
        options.withScores === true
          ? { kind: 'pairs', entries: page.map(toMemberScorePair) }
          : array(page.map(({ member }) => bulk(member))),
      bytesMin: computeReplyBytesMin(set, set.countSelectedMin(selection)),
    });
  };
}

const zrangestore: SlotHandler = async (
  [target = noBytes, key = noBytes, first = noBytes, last = noBytes, ...rest],
  keyspace,
) => {
  const range = parseRange([first, last], parseRangeOptions(rest, {}, true));
  const set = keyspace.find(key, 'zset');
  if (set === undefined) return storeSortedSet(keyspace, target, [], 'zrangestore');
  const selection = await range(set);
  keyspace.announceElements(set.countSelectedMin(selection));
  return storeSortedSet(keyspace, target, await set.selectWithinBudget(selection), 'zrangestore');
};

const createCountHandler =
  (order: RangeKind): SlotHandler =>
  async ([key = noBytes, ...bounds], keyspace) => {
    const range = parseRange(bounds, { order });
    const set = keyspace.find(key, 'zset');
    return integer(set === undefined ? 0 : await set.count(await range(set)));
  };

const createRemoveHandler =
  (order: RangeKind): SlotHandler =>
  async ([key = noBytes, ...bounds], keyspace) => {
    const range = parseRange(bounds, { order });
    const set = keyspace.find(key, 'zset');
    const removed = set === undefined ? [] : await set.removeRange(await range(set));
    if (removed.length > 0) keyspace.notify(`zremrangeby${order}`, key);
    return integer(removed.length);
  };

export const rangeCommands: readonly SlotCommand[] = [
  define.read('zrange', -4, createRangeHandler({})),
  define.read('zrevrange', -4, createRangeHandler({ order: 'rank', isReversed: true })),
  define.read('zrangebyscore', -4, createRangeHandler({ order: 'score', isReversed: false })),
  define.read('zrevrangebyscore', -4, createRangeHandler({ order: 'score', isReversed: true })),
  define.read('zrangebylex', -4, createRangeHandler({ order: 'lex', isReversed: false })),
  define.read('zrevrangebylex', -4, createRangeHandler({ order: 'lex', isReversed: true })),
  define.write('zrangestore', -5, zrangestore, { keys: firstTwoKeys, permission: 'store' }),
  define.read('zcount', 4, createCountHandler('score')),
  define.read('zlexcount', 4, createCountHandler('lex')),
  define.write('zremrangebyrank', 4, createRemoveHandler('rank'), { needsDiskSpace: false }),
  define.write('zremrangebyscore', 4, createRemoveHandler('score'), { needsDiskSpace: false }),
  define.write('zremrangebylex', 4, createRemoveHandler('lex'), { needsDiskSpace: false }),
];
