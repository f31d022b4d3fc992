/**
 * The sorted-set commands that address members by name, at random, or at either end, such as ZADD,
 * ZRANDMEMBER and ZPOPMIN.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { ScoredMember } from '../../../shard/values/score-order.js';
import { toScoredMember } from '../../../shard/values/sorted-set-value.js';
import { cheapStepUnits } from '../../../shard/values/work-meter.js';
import {
  allKeysButLast,
  noKeys,
  type SlotCommand,
  type SlotHandler,
} from '../../definition/command.js';
import {
  parseCountArg,
  parseFloatArg,
  parseIntegerArg,
  findKeysAfterCount,
  syntaxError,
  parseTimeoutArg,
  toUpperCase,
  arityError,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import {
  array,
  bulk,
  double,
  formatDouble,
  integer,
  nil,
  nilArray,
  type Reply,
} from '../../protocol/reply.js';
import { arrayReply } from '../support/array-replies.js';
import { createCommandBuilder, type CommandOptions } from '../support/command-builder.js';
import { createElementScanHandler } from '../support/element-scan.js';
import { parseMultiPop, type PopRequest } from '../support/multi-pop.js';
import { sampleElements } from '../support/random-sample.js';
import { scoredMembersReply, toMemberScorePair } from '../support/scored-members.js';

const define = createCommandBuilder('sorted-set');

const zaddFlags = ['NX', 'XX', 'GT', 'LT', 'CH', 'INCR'];

function checkZaddFlags(flags: ReadonlySet<string>, pairs: number): void {
  if (flags.has('NX') && flags.has('XX'))
    throw new CommandError('ERR XX and NX options at the same time are not compatible');
  if (['NX', 'GT', 'LT'].filter((flag) => flags.has(flag)).length > 1)
    throw new CommandError('ERR GT, LT, and/or NX options at the same time are not compatible');
  if (flags.has('INCR') && pairs > 1)
    throw new CommandError('ERR INCR option supports a single increment-element pair');
}

/** Returns a member's score after ZADD, or undefined if the flags prevent the update. */
function computeNewScore(
  old: number | undefined,
  givenScore: number,
  flags: ReadonlySet<string>,
): number | undefined {
  if (old === undefined) return flags.has('XX') ? undefined : givenScore;
  if (flags.has('NX')) return undefined;
  const score = flags.has('INCR') ? old + givenScore : givenScore;
  if (Number.isNaN(score)) throw new CommandError('ERR resulting score is not a number (NaN)');
  const isConditionUnmet = (flags.has('LT') && score >= old) || (flags.has('GT') && score <= old);
  return isConditionUnmet ? undefined : score;
}

export const zadd: SlotHandler = async ([key = noBytes, ...args], keyspace) => {
  const { work } = keyspace;
  const flags = new Set<string>();
  let flagsEnd = 0;
  for (; zaddFlags.includes(toUpperCase(args[flagsEnd])); flagsEnd++) {
    if (work.charge()) await work.pause();
    flags.add(toUpperCase(args[flagsEnd]));
  }
  const pairs = args.slice(flagsEnd);
  if (pairs.length === 0 || pairs.length % 2 !== 0) throw new CommandError(syntaxError);
  checkZaddFlags(flags, pairs.length / 2);
  const scores: number[] = [];
  for (let index = 0; index < pairs.length; index += 2) {
    if (work.charge(cheapStepUnits)) await work.pause();
    scores.push(parseFloatArg(pairs[index]));
  }
  const set = flags.has('XX') ? keyspace.find(key, 'zset') : keyspace.getOrCreate(key, 'zset');
  if (set === undefined) return flags.has('INCR') ? nil : integer(0);
  set.expect(pairs, 1, 2);
  let [added, updated, last]: [number, number, number | undefined] = [0, 0, undefined];
  for (const [index, givenScore] of scores.entries()) {
    const member = pairs[2 * index + 1] ?? noBytes;
    const old = await set.score(member);
    last = computeNewScore(old, givenScore, flags);
    if (last === undefined) continue;
    await set.set(member, last);
    if (old === undefined) added++;
    else if (old !== last) updated++;
  }
  if (added + updated > 0) keyspace.notify(flags.has('INCR') ? 'zincr' : 'zadd', key);
  if (flags.has('INCR')) return last === undefined ? nil : double(last);
  return integer(flags.has('CH') ? added + updated : added);
};

const zincrby: SlotHandler = ([key = noBytes, ...pair], keyspace) =>
  zadd([key, Buffer.from('INCR'), ...pair], keyspace);

const zrem: SlotHandler = async ([key = noBytes, ...members], keyspace) => {
  const set = keyspace.find(key, 'zset');
  if (set === undefined) return integer(0);
  set.expect(members);
  let removed = 0;
  for (const member of members) if (await set.delete(member)) removed++;
  if (removed > 0) keyspace.notify('zrem', key);
  return integer(removed);
};

const zscore: SlotHandler = async ([key = noBytes, member = noBytes], keyspace) => {
  const score = await keyspace.find(key, 'zset')?.score(member);
  return score === undefined ? nil : double(score);
};

const zmscore: SlotHandler = async ([key = noBytes, ...members], keyspace) => {
  keyspace.find(key, 'zset')?.expect(members);
  const replies: Reply[] = [];
  for (const member of members) {
    if (keyspace.work.charge()) await keyspace.work.pause();
    replies.push(await zscore([key, member], keyspace));
  }
  return array(replies);
};

const zcard: SlotHandler = ([key = noBytes], keyspace) =>
  integer(keyspace.find(key, 'zset')?.size ?? 0);

const createRankHandler =
  (name: 'zrank' | 'zrevrank'): SlotHandler =>
  async ([key = noBytes, member = noBytes, option, extra], keyspace) => {
    if (extra !== undefined) throw arityError(name);
    const withScore = option !== undefined;
    if (withScore && toUpperCase(option) !== 'WITHSCORE') throw new CommandError(syntaxError);
    const set = keyspace.find(key, 'zset');
    const rank = await set?.rank(member);
    if (set === undefined || rank === undefined) return withScore ? nilArray : nil;
    const reply = integer(name === 'zrank' ? rank : set.size - 1 - rank);
    return withScore ? array([reply, await zscore([key, member], keyspace)]) : reply;
  };

type SortedSetEnd = 'MIN' | 'MAX';

async function popMembers(
  keyspace: TransactionKeyspace,
  key: Buffer,
  end: SortedSetEnd,
  count: number,
): Promise<readonly ScoredMember[]> {
  const popped =
    (await keyspace.find(key, 'zset')?.removeRange({ isReversed: end === 'MAX', count })) ?? [];
  if (popped.length > 0) keyspace.notify(end === 'MAX' ? 'zpopmax' : 'zpopmin', key);
  return popped;
}

function createPopHandler(end: SortedSetEnd): SlotHandler {
  return async ([key = noBytes, count, ...rest], keyspace) => {
    if (rest.length > 0) throw new CommandError(syntaxError);
    const length =
      count === undefined
        ? 1
        : parseCountArg(count, 0, 'ERR value is out of range, must be positive');
    const popped = await popMembers(keyspace, key, end, length);
    return count === undefined
      ? array(popped.flatMap(toMemberScorePair))
      : scoredMembersReply(keyspace.work, popped, true);
  };
}

/**
 * Pops members from the first key that holds a sorted set. Returns undefined if none of the keys
 * exists.
 */
async function popFromFirstKey(
  { keys: names, end, count }: PopRequest<SortedSetEnd>,
  keyspace: TransactionKeyspace,
): Promise<readonly [key: Reply, members: readonly (readonly Reply[])[]] | undefined> {
  for (const key of names) {
    if (keyspace.work.charge()) await keyspace.work.pause();
    const popped = await popMembers(keyspace, key, end, count);
    if (popped.length > 0)
      return [bulk(key), await keyspace.work.map(popped, toMemberScorePair, cheapStepUnits)];
  }
  return undefined;
}

/** Executes a parsed ZMPOP or BZMPOP, and builds its reply. */
async function executeMultiPop(
  request: PopRequest<SortedSetEnd>,
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const popped = await popFromFirstKey(request, keyspace);
  return popped === undefined
    ? nilArray
    : array([popped[0], await arrayReply(keyspace.work, popped[1], array)]);
}

const zrandmember: SlotHandler = async ([key = noBytes, countArg, option, ...rest], keyspace) => {
  const count = countArg === undefined ? 1 : parseIntegerArg(countArg);
  const withScores = toUpperCase(option) === 'WITHSCORES';
  if (rest.length > 0 || (option !== undefined && !withScores)) throw new CommandError(syntaxError);
  const set = keyspace.find(key, 'zset');
  if (countArg === undefined) {
    const found = await set?.pickRandom(keyspace.random());
    return found === undefined ? nil : bulk(found.member);
  }
  if (set === undefined) return array([]);
  const { byteLength, size } = set;
  const source = {
    size,
    byteLength,
    getName: ({ member }: ScoredMember) => member,
    pickElement: (randomValue: number) => set.pickRandom(randomValue),
    listAll: () => set.select({}),
  };
  return scoredMembersReply(
    keyspace.work,
    await sampleElements(source, count, keyspace),
    withScores,
  );
};

const zscan = createElementScanHandler('zset', (element) =>
  formatDouble(toScoredMember(element).score),
);

/** Creates the handler of BZPOPMIN or BZPOPMAX. The handler only validates the timeout, and replies nil to make the command block. */
function createBlockingPopHandler(end: SortedSetEnd): SlotHandler {
  return async (args, keyspace) => {
    parseTimeoutArg(args.at(-1));
    const popped = await popFromFirstKey({ keys: args.slice(0, -1), end, count: 1 }, keyspace);
    return popped === undefined ? nilArray : array([popped[0], ...popped[1].flat()]);
  };
}

const zmpop: SlotHandler = (args, keyspace) =>
  executeMultiPop(parseMultiPop(args, ['MIN', 'MAX']), keyspace);

const bzmpop: SlotHandler = ([timeout, ...args], keyspace) => {
  const request = parseMultiPop(args, ['MIN', 'MAX']);
  parseTimeoutArg(timeout);
  return executeMultiPop(request, keyspace);
};

const blockingPopOptions: CommandOptions<SlotCommand> = {
  keys: allKeysButLast,
  needsDiskSpace: false,
  blocking: { type: 'zset', keysMax: Infinity, timeoutIndex: -1 },
};

export const memberCommands: readonly SlotCommand[] = [
  define.write('zadd', -4, zadd, { permission: 'write', revealingOptionsIndex: 2, isBulk: true }),
  define.write('zincrby', 4, zincrby),
  define.write('zrem', -3, zrem, { needsDiskSpace: false, isBulk: true }),
  define.read('zscore', 3, zscore),
  define.read('zmscore', -3, zmscore, { isBulk: true }),
  define.read('zcard', 2, zcard),
  define.read('zrank', -3, createRankHandler('zrank')),
  define.read('zrevrank', -3, createRankHandler('zrevrank')),
  define.read('zrandmember', -2, zrandmember),
  define.read('zscan', -3, zscan),
  define.write('zpopmin', -2, createPopHandler('MIN'), { needsDiskSpace: false }),
  define.write('zpopmax', -2, createPopHandler('MAX'), { needsDiskSpace: false }),
  define.write('zmpop', -4, zmpop, {
    keys: noKeys,
    findKeys: findKeysAfterCount(1),
    needsDiskSpace: false,
    isBulk: true,
  }),
  define.write('bzmpop', -5, bzmpop, {
    keys: noKeys,
    findKeys: findKeysAfterCount(2),
    needsDiskSpace: false,
    blocking: { type: 'zset', keysMax: Infinity, timeoutIndex: 1 },
  }),
  define.write('bzpopmin', -3, createBlockingPopHandler('MIN'), blockingPopOptions),
  define.write('bzpopmax', -3, createBlockingPopHandler('MAX'), blockingPopOptions),
];
