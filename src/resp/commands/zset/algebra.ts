/**
 * The sorted-set commands that compute unions, intersections and differences. A plain set may be an
 * input, and its members then have the score 1.
 */
import { WrongType, type Keyspace } from '../../../shard/values/keyspace.js';
import { compareScored, type Scored } from '../../../shard/values/score-order.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import {
  countIn,
  floatIn,
  integerIn,
  keysBehindCount,
  syntaxError,
  upper,
} from '../../protocol/arguments.js';
import { CommandError, noKeys, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer } from '../../protocol/reply.js';
import { membersReply, store } from '../support/scored-members.js';
import { createCommandBuilder, none, type CommandOptions } from '../support/command-builder.js';

const define = createCommandBuilder('sorted-set');

interface Source {
  readonly value: SortedSetValue | SetValue;
  readonly weight: number;
}

/** Combines two scores of the same member, as the AGGREGATE option specifies. */
type Aggregate = (left: number, right: number) => number;

interface Options {
  weights: readonly number[];
  aggregate: Aggregate;
  withScores: boolean;
  /** The LIMIT option of ZINTERCARD: the intersection stops after this many members. */
  countMax: number;
}

type Combine = (sources: readonly Source[], options: Options) => Promise<readonly Scored[]>;

/**
 * Replaces NaN by 0, as Redis does. NaN results from infinity minus infinity, and from 0 times
 * infinity.
 */
const orZero = (score: number): number => (Number.isNaN(score) ? 0 : score);

const sum: Aggregate = (left, right) => orZero(left + right);
const aggregates: ReadonlyMap<string, Aggregate> = new Map([
  ['SUM', sum],
  ['MIN', (left, right) => (right < left ? right : left)],
  ['MAX', (left, right) => (right > left ? right : left)],
]);

async function membersOf({ value, weight }: Source): Promise<readonly Scored[]> {
  const members =
    value.type === 'zset'
      ? await value.select({})
      : (await value.members()).map((member) => ({ member, score: 1 }));
  return members.map(({ member, score }) => ({ member, score: orZero(score * weight) }));
}

async function scoreIn({ value, weight }: Source, member: Buffer): Promise<number | undefined> {
  if (value.type === 'set') return (await value.has(member)) ? weight : undefined;
  const score = await value.score(member);
  return score === undefined ? undefined : score * weight;
}

/**
 * Sorts the inputs by size, as Redis does. The order in which scores are added affects
 * floating-point rounding.
 */
const smallestFirst = (sources: readonly Source[]): Source[] =>
  sources.toSorted((left, right) => left.value.size - right.value.size);

const unite: Combine = async (sources, { aggregate }) => {
  const all = new Map<string, Scored>();
  for (const source of smallestFirst(sources))
    for (const { member, score } of await membersOf(source)) {
      const name = member.toString('latin1');
      const known = all.get(name);
      all.set(name, {
        member,
        score: known === undefined ? score : aggregate(known.score, score),
      });
    }
  return [...all.values()];
};

const intersect: Combine = async (sources, { aggregate, countMax }) => {
  const [smallest, ...others] = smallestFirst(sources);
  const common: Scored[] = [];
  for (const { member, score } of smallest === undefined ? [] : await membersOf(smallest)) {
    let total: number | undefined = score;
    for (const other of others) {
      const found = await scoreIn(other, member);
      total = found === undefined ? undefined : aggregate(total, found);
      if (total === undefined) break;
    }
    if (total !== undefined) common.push({ member, score: total });
    if (common.length >= countMax) break;
  }
  return common;
};

const subtract: Combine = async ([first, ...others]) => {
  const left: Scored[] = [];
  for (const scored of first === undefined ? [] : await membersOf(first)) {
    let isLeft = true;
    for (const other of others) isLeft &&= (await scoreIn(other, scored.member)) === undefined;
    if (isLeft) left.push(scored);
  }
  return left;
};

/** Parses `numkeys key [key ...]`, and returns the values of these keys. */
function valuesIn(name: string, words: readonly Buffer[], keys: Keyspace): Source['value'][] {
  const count = integerIn(words[0]);
  if (count < 1) throw new CommandError(`ERR at least 1 input key is needed for '${name}' command`);
  if (count >= words.length) throw new CommandError(syntaxError);
  return keysBehindCount(0)(words).map((key) => {
    const value = keys.get(key) ?? new SortedSetValue();
    if (Buffer.isBuffer(value) || (value.type !== 'zset' && value.type !== 'set'))
      throw new WrongType();
    return value;
  });
}

/**
 * Parses the options that follow the keys. `allowedNames` lists the options that the command
 * accepts.
 */
function optionsIn(words: readonly Buffer[], names: readonly string[], sources: number): Options {
  const options: Options = { weights: [], aggregate: sum, withScores: false, countMax: Infinity };
  for (let at = 0; at < words.length; at++) {
    const name = upper(words[at]);
    const aggregate = aggregates.get(upper(words[at + 1]));
    if (!names.includes(name)) throw new CommandError(syntaxError);
    if (name === 'WITHSCORES') options.withScores = true;
    else if (name === 'WEIGHTS' && at + sources < words.length) {
      const weights = words.slice(at + 1, at + 1 + sources);
      options.weights = weights.map((word) => floatIn(word, 'ERR weight value is not a float'));
      at += sources;
    } else if (name === 'AGGREGATE' && aggregate !== undefined) {
      options.aggregate = aggregate;
      at++;
    } else if (name === 'LIMIT' && at + 1 < words.length)
      options.countMax = countIn(words[++at], 0, "ERR LIMIT can't be negative") || Infinity;
    else throw new CommandError(syntaxError);
  }
  return options;
}

interface Operation {
  readonly name: string;
  readonly combine: Combine;
  readonly options: readonly string[];
}

async function combined(
  { name, combine, options: names }: Operation,
  words: readonly Buffer[],
  keys: Keyspace,
): Promise<{ members: readonly Scored[]; withScores: boolean }> {
  const values = valuesIn(name, words, keys);
  const options = optionsIn(words.slice(values.length + 1), names, values.length);
  const sources = values.map((value, at) => ({ value, weight: options.weights[at] ?? 1 }));
  return { members: await combine(sources, options), withScores: options.withScores };
}

/** Creates the handler of ZUNION, ZINTER or ZDIFF. */
function createReplyHandler(
  name: string,
  combine: Combine,
  options: readonly string[],
): SlotHandler {
  const operation = { name, combine, options: [...options, 'WITHSCORES'] };
  return async (words, keys) => {
    const { members, withScores } = await combined(operation, words, keys);
    return membersReply(members.toSorted(compareScored), withScores);
  };
}

/** Creates the handler of ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE. */
function createStoreHandler(
  name: string,
  combine: Combine,
  options: readonly string[],
): SlotHandler {
  return async ([target = none, ...words], keys) => {
    const { members } = await combined({ name, combine, options }, words, keys);
    return store(keys, target, members);
  };
}

const zintercard: SlotHandler = async (words, keys) => {
  const operation = { name: 'zintercard', combine: intersect, options: ['LIMIT'] };
  return integer((await combined(operation, words, keys)).members.length);
};

const scoringOptionNames = ['WEIGHTS', 'AGGREGATE'];
const readOptions: CommandOptions<SlotCommand> = { keys: noKeys, findKeys: keysBehindCount(1) };
const storeOptions: CommandOptions<SlotCommand> = {
  findKeys: (argv) => [...argv.slice(1, 2), ...keysBehindCount(2)(argv)],
  permission: 'store',
};

export const algebraCommands: readonly SlotCommand[] = [
  define.read('zunion', -3, createReplyHandler('zunion', unite, scoringOptionNames), readOptions),
  define.write(
    'zunionstore',
    -4,
    createStoreHandler('zunionstore', unite, scoringOptionNames),
    storeOptions,
  ),
  define.read(
    'zinter',
    -3,
    createReplyHandler('zinter', intersect, scoringOptionNames),
    readOptions,
  ),
  define.write(
    'zinterstore',
    -4,
    createStoreHandler('zinterstore', intersect, scoringOptionNames),
    storeOptions,
  ),
  define.read('zdiff', -3, createReplyHandler('zdiff', subtract, []), readOptions),
  define.write('zdiffstore', -4, createStoreHandler('zdiffstore', subtract, []), storeOptions),
  define.read('zintercard', -3, zintercard, readOptions),
];
