/**
 * The sorted-set commands that address a range by rank, by score or lexicographically, such as
 * ZRANGE and ZCOUNT.
 */
import type { Awaitable } from '../../../shard/values/awaitable.js';
import {
  beforeAll,
  behindAll,
  isBefore,
  type Cut,
  type Scored,
  type ScoreRange,
  type Selection,
} from '../../../shard/values/score-order.js';
import type { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import { floatIn, integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError, firstTwoKeys, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer } from '../../protocol/reply.js';
import { membersReply, store } from '../support/scored-members.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('sorted-set');

type Order = 'rank' | 'score' | 'lex';

interface RangeOptions {
  order?: Order;
  isReversed?: boolean;
  withScores?: boolean;
  offset?: number;
  /** The count of the LIMIT option. A negative count means all members. */
  count?: number;
}

/**
 * Parses the options of a range command. `implied` holds the options that the command's name
 * implies, such as REV for ZREVRANGE.
 */
function optionsIn(words: readonly Buffer[], fixed: RangeOptions, isStored: boolean): RangeOptions {
  const options = { ...fixed };
  for (let at = 0; at < words.length; at++) {
    const name = upper(words[at]);
    if (name === 'WITHSCORES' && !isStored) options.withScores = true;
    else if (name === 'LIMIT' && at + 2 < words.length) {
      options.offset = integerIn(words[++at]);
      options.count = integerIn(words[++at]);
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
type LexCut = (score: number) => Cut;

/** Resolves a parsed range against a sorted set, and returns which members to select. */
type Range = (set: SortedSetValue) => Awaitable<Selection>;

const [exclusive, inclusive] = Buffer.from('([');

/** Parses a score bound, such as `1.5` (inclusive), `(1.5` (exclusive) or `-inf`. */
function scoreCut(word: Buffer, isLast: boolean): Cut {
  const isExclusive = word[0] === exclusive;
  const score = floatIn(isExclusive ? word.subarray(1) : word, 'ERR min or max is not a float');
  return { score, isBehind: isLast !== isExclusive };
}

/**
 * Parses a lexicographical bound: `[member` (inclusive), `(member` (exclusive), `-` (before all
 * members) or `+` (after all members).
 */
function lexCut(word: Buffer, isLast: boolean): LexCut {
  const text = word.toString('latin1');
  if (text === '-') return () => beforeAll;
  if (text === '+') return () => behindAll;
  const isExclusive = word[0] === exclusive;
  if (!isExclusive && word[0] !== inclusive)
    throw new CommandError('ERR min or max not valid string range item');
  const member = word.subarray(1);
  return (score) => ({ score, member, isBehind: isLast !== isExclusive });
}

/** Parses an inclusive range of zero-based ranks. Negative ranks count from the end. */
function rankRange([firstWord, lastWord]: readonly Buffer[], isReversed: boolean): Range {
  const [first, last] = [integerIn(firstWord), integerIn(lastWord)];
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
function rangeIn(
  ends: readonly Buffer[],
  { order = 'rank', isReversed = false, offset = 0, count = -1 }: RangeOptions,
): Range {
  if (order === 'rank') return rankRange(ends, isReversed);
  const [min = none, max = none] = isReversed ? ends.toReversed() : ends;
  const some = { isReversed, offset, count: offset < 0 ? 0 : count < 0 ? Infinity : count };
  if (order === 'score') {
    const range = { from: scoreCut(min, false), to: scoreCut(max, true), ...some };
    return () => range;
  }
  const [from, to] = [lexCut(min, false), lexCut(max, true)];
  return async (set) => {
    if (set.stored === undefined) return { ...byBytes(await set.select({}), from, to), ...some };
    const [{ score } = { score: 0 }] = await set.select({ count: 1 });
    return { from: from(score), to: to(score), ...some };
  };
}

/**
 * Resolves a lexicographical range when scores may differ. As in Redis, members stay in score
 * order, but only their bytes are compared with the bounds.
 */
function byBytes(all: readonly Scored[], from: LexCut, to: LexCut): ScoreRange {
  const first = all.findIndex((each) => !isBefore(each, from(each.score)));
  const rest = first < 0 ? [] : all.slice(first);
  const cutAt = (scored: Scored | undefined): Cut =>
    scored === undefined ? behindAll : { ...scored, isBehind: false };
  const behind = rest.find((each) => !isBefore(each, to(each.score)));
  return { from: cutAt(rest[0]), to: cutAt(behind) };
}

function createRangeHandler(fixed: RangeOptions): SlotHandler {
  return async ([key = none, first = none, last = none, ...rest], keys) => {
    const options = optionsIn(rest, fixed, false);
    const range = rangeIn([first, last], options);
    const set = keys.find(key, 'zset');
    const found = set === undefined ? [] : await set.select(await range(set));
    return membersReply(found, options.withScores === true);
  };
}

const zrangestore: SlotHandler = async (
  [target = none, key = none, first = none, last = none, ...rest],
  keys,
) => {
  const range = rangeIn([first, last], optionsIn(rest, {}, true));
  const set = keys.find(key, 'zset');
  return store(keys, target, set === undefined ? [] : await set.select(await range(set)));
};

const createCountHandler =
  (order: Order): SlotHandler =>
  async ([key = none, ...ends], keys) => {
    const range = rangeIn(ends, { order });
    const set = keys.find(key, 'zset');
    return integer(set === undefined ? 0 : await set.count(await range(set)));
  };

const createRemoveHandler =
  (order: Order): SlotHandler =>
  async ([key = none, ...ends], keys) => {
    const range = rangeIn(ends, { order });
    const set = keys.find(key, 'zset');
    return integer(set === undefined ? 0 : (await set.take(await range(set))).length);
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
