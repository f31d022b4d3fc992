/**
 * The sorted-set commands that compute unions, intersections and differences. A plain set may be an
 * input, and its members then have the score 1.
 */
import { noBytes } from '../../../bytes.js';
import { WrongTypeError, type TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { compareScoredMembers, type ScoredMember } from '../../../shard/values/score-order.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import {
  parseCountArg,
  parseFloatArg,
  parseIntegerArg,
  findKeysAfterCount,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError, noKeys, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer } from '../../protocol/reply.js';
import { scoredMembersReply, storeSortedSet } from '../support/scored-members.js';
import { createCommandBuilder, type CommandOptions } from '../support/command-builder.js';

const define = createCommandBuilder('sorted-set');

interface WeightedInput {
  readonly value: SortedSetValue | SetValue;
  readonly weight: number;
}

/** Combines two scores of the same member, as the AGGREGATE option specifies. */
type ScoreAggregator = (left: number, right: number) => number;

interface CombineOptions {
  weights: readonly number[];
  aggregate: ScoreAggregator;
  withScores: boolean;
  /** The LIMIT option of ZINTERCARD: the intersection stops after this many members. */
  countMax: number;
}

type CombineInputs = (
  sources: readonly WeightedInput[],
  options: CombineOptions,
) => Promise<readonly ScoredMember[]>;

/**
 * Replaces NaN by 0, as Redis does. NaN results from infinity minus infinity, and from 0 times
 * infinity.
 */
const nanToZero = (score: number): number => (Number.isNaN(score) ? 0 : score);

const sumScores: ScoreAggregator = (left, right) => nanToZero(left + right);
const aggregatorsByName: ReadonlyMap<string, ScoreAggregator> = new Map([
  ['SUM', sumScores],
  ['MIN', (left, right) => (right < left ? right : left)],
  ['MAX', (left, right) => (right > left ? right : left)],
]);

async function listWeightedMembers({
  value,
  weight,
}: WeightedInput): Promise<readonly ScoredMember[]> {
  const members =
    value.type === 'zset'
      ? await value.select({})
      : (await value.members()).map((member) => ({ member, score: 1 }));
  return members.map(({ member, score }) => ({ member, score: nanToZero(score * weight) }));
}

/** Lists the members of one input, and lets the other inputs prefetch them. */
async function listCandidates(
  input: WeightedInput | undefined,
  others: readonly WeightedInput[],
): Promise<readonly ScoredMember[]> {
  const candidates = input === undefined ? [] : await listWeightedMembers(input);
  const names = candidates.map(({ member }) => member);
  for (const { value } of others) value.expect(names);
  return candidates;
}

async function findWeightedScore(
  { value, weight }: WeightedInput,
  member: Buffer,
): Promise<number | undefined> {
  if (value.type === 'set') return (await value.has(member)) ? weight : undefined;
  const score = await value.score(member);
  return score === undefined ? undefined : score * weight;
}

/**
 * Sorts the inputs by size, as Redis does. The order in which scores are added affects
 * floating-point rounding.
 */
const sortBySize = (sources: readonly WeightedInput[]): WeightedInput[] =>
  sources.toSorted((left, right) => left.value.size - right.value.size);

const computeUnion: CombineInputs = async (sources, { aggregate }) => {
  const all = new Map<string, ScoredMember>();
  for (const source of sortBySize(sources))
    for (const { member, score } of await listWeightedMembers(source)) {
      const name = member.toString('latin1');
      const known = all.get(name);
      all.set(name, {
        member,
        score: known === undefined ? score : aggregate(known.score, score),
      });
    }
  return [...all.values()];
};

const computeIntersection: CombineInputs = async (sources, { aggregate, countMax }) => {
  const [smallest, ...others] = sortBySize(sources);
  const common: ScoredMember[] = [];
  for (const { member, score } of await listCandidates(smallest, others)) {
    let total: number | undefined = score;
    for (const other of others) {
      const found = await findWeightedScore(other, member);
      total = found === undefined ? undefined : aggregate(total, found);
      if (total === undefined) break;
    }
    if (total !== undefined) common.push({ member, score: total });
    if (common.length >= countMax) break;
  }
  return common;
};

const computeDifference: CombineInputs = async ([first, ...others]) => {
  const remaining: ScoredMember[] = [];
  for (const scored of await listCandidates(first, others)) {
    let isKept = true;
    for (const other of others)
      isKept &&= (await findWeightedScore(other, scored.member)) === undefined;
    if (isKept) remaining.push(scored);
  }
  return remaining;
};

/** Parses `numkeys key [key ...]`, and returns the values of these keys. */
function parseInputKeys(
  name: string,
  args: readonly Buffer[],
  keyspace: TransactionKeyspace,
): WeightedInput['value'][] {
  const count = parseIntegerArg(args[0]);
  if (count < 1) throw new CommandError(`ERR at least 1 input key is needed for '${name}' command`);
  if (count >= args.length) throw new CommandError(syntaxError);
  return findKeysAfterCount(0)(args).map((key) => {
    const value = keyspace.get(key) ?? new SortedSetValue();
    if (Buffer.isBuffer(value) || (value.type !== 'zset' && value.type !== 'set'))
      throw new WrongTypeError();
    return value;
  });
}

/**
 * Parses the options that follow the keys. `allowedNames` lists the options that the command
 * accepts.
 */
function parseOptions(
  args: readonly Buffer[],
  allowedNames: readonly string[],
  inputCount: number,
): CombineOptions {
  const options: CombineOptions = {
    weights: [],
    aggregate: sumScores,
    withScores: false,
    countMax: Infinity,
  };
  for (let index = 0; index < args.length; index++) {
    const name = toUpperCase(args[index]);
    const aggregate = aggregatorsByName.get(toUpperCase(args[index + 1]));
    if (!allowedNames.includes(name)) throw new CommandError(syntaxError);
    if (name === 'WITHSCORES') options.withScores = true;
    else if (name === 'WEIGHTS' && index + inputCount < args.length) {
      const weights = args.slice(index + 1, index + 1 + inputCount);
      options.weights = weights.map((arg) => parseFloatArg(arg, 'ERR weight value is not a float'));
      index += inputCount;
    } else if (name === 'AGGREGATE' && aggregate !== undefined) {
      options.aggregate = aggregate;
      index++;
    } else if (name === 'LIMIT' && index + 1 < args.length)
      options.countMax = parseCountArg(args[++index], 0, "ERR LIMIT can't be negative") || Infinity;
    else throw new CommandError(syntaxError);
  }
  return options;
}

interface AlgebraOperation {
  readonly name: string;
  readonly combine: CombineInputs;
  /** The names of the options that the command accepts, such as WEIGHTS. */
  readonly options: readonly string[];
}

async function executeOperation(
  { name, combine, options: names }: AlgebraOperation,
  args: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<{ members: readonly ScoredMember[]; withScores: boolean }> {
  const values = parseInputKeys(name, args, keyspace);
  const options = parseOptions(args.slice(values.length + 1), names, values.length);
  const sources = values.map((value, index) => ({ value, weight: options.weights[index] ?? 1 }));
  return { members: await combine(sources, options), withScores: options.withScores };
}

/** Creates the handler of ZUNION, ZINTER or ZDIFF. */
function createReplyHandler(
  name: string,
  combine: CombineInputs,
  options: readonly string[],
): SlotHandler {
  const operation = { name, combine, options: [...options, 'WITHSCORES'] };
  return async (args, keyspace) => {
    const { members, withScores } = await executeOperation(operation, args, keyspace);
    return scoredMembersReply(members.toSorted(compareScoredMembers), withScores);
  };
}

/** Creates the handler of ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE. */
function createStoreHandler(
  name: 'zunionstore' | 'zinterstore' | 'zdiffstore',
  combine: CombineInputs,
  options: readonly string[],
): SlotHandler {
  return async ([target = noBytes, ...args], keyspace) => {
    const { members } = await executeOperation({ name, combine, options }, args, keyspace);
    return storeSortedSet(keyspace, target, members, name);
  };
}

const zintercard: SlotHandler = async (args, keyspace) => {
  const operation = { name: 'zintercard', combine: computeIntersection, options: ['LIMIT'] };
  return integer((await executeOperation(operation, args, keyspace)).members.length);
};

const scoringOptionNames = ['WEIGHTS', 'AGGREGATE'];
const readOptions: CommandOptions<SlotCommand> = { keys: noKeys, findKeys: findKeysAfterCount(1) };
const storeOptions: CommandOptions<SlotCommand> = {
  findKeys: (argv) => [...argv.slice(1, 2), ...findKeysAfterCount(2)(argv)],
  permission: 'store',
};

export const sortedSetAlgebraCommands: readonly SlotCommand[] = [
  define.read(
    'zunion',
    -3,
    createReplyHandler('zunion', computeUnion, scoringOptionNames),
    readOptions,
  ),
  define.write(
    'zunionstore',
    -4,
    createStoreHandler('zunionstore', computeUnion, scoringOptionNames),
    storeOptions,
  ),
  define.read(
    'zinter',
    -3,
    createReplyHandler('zinter', computeIntersection, scoringOptionNames),
    readOptions,
  ),
  define.write(
    'zinterstore',
    -4,
    createStoreHandler('zinterstore', computeIntersection, scoringOptionNames),
    storeOptions,
  ),
  define.read('zdiff', -3, createReplyHandler('zdiff', computeDifference, []), readOptions),
  define.write(
    'zdiffstore',
    -4,
    createStoreHandler('zdiffstore', computeDifference, []),
    storeOptions,
  ),
  define.read('zintercard', -3, zintercard, readOptions),
];
