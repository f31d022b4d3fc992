/**
 * The sorted-set commands that compute unions, intersections and differences. A plain set may be an
 * input, and its members then have the score 1.
 */
import { noBytes } from '../../../runtime/bytes.js';
import { sumBy } from '../../../runtime/collections.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import { newCollection } from '../../../shard/values/collections.js';
import { WrongTypeError, type TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { compareScoredMembers, type ScoredMember } from '../../../shard/values/score-order.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { detachFromPage } from '../../../shard/values/pages.js';
import {
  memberOverheadBytes,
  type SortedSetValue,
} from '../../../shard/values/sorted-set-value.js';
import { bytesPerUnit, cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import { noKeys, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import {
  parseCountArg,
  parseFloatArg,
  parseIntegerArg,
  findKeysAfterCount,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { integer } from '../../protocol/reply.js';
import { createCommandBuilder, type CommandOptions } from '../support/command-builder.js';
import { scoredMembersReply, storeSortedSet } from '../support/scored-members.js';
import { countIntersection } from '../support/intersection.js';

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
  /** The LIMIT of ZINTERCARD. */
  countMax: number;
  /** An operation calls this with a lower bound of its result's size. It throws to stop the operation. */
  checkSize: (size: number) => void;
}

type CombineInputs = (
  sources: readonly WeightedInput[],
  options: CombineOptions,
  work: WorkMeter,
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
  const { work } = value;
  if (work.charge()) await work.pause();
  const weigh = (member: Buffer, score: number): ScoredMember => ({
    member,
    score: nanToZero(score * weight),
  });
  return value.type === 'zset'
    ? work.map(await value.select({}), ({ member, score }) => weigh(member, score), cheapStepUnits)
    : work.map(await value.members(), (member) => weigh(member, 1), cheapStepUnits);
}

function readWeightedScore({ value, weight }: WeightedInput, content: Buffer): number {
  return value.type === 'set' ? weight : content.readDoubleBE() * weight;
}

/**
 * Joins the first input with each of the others, page by page in the order of the members' hashes.
 * `join` gets a member's score so far and its score in another input, if it has one there. It returns
 * the new score, or undefined to drop the member.
 */
async function joinInputs(
  [first, ...others]: readonly WeightedInput[],
  { checkSize }: CombineOptions,
  join: (score: number, otherScore: number | undefined) => number | undefined,
): Promise<readonly ScoredMember[]> {
  if (first === undefined) return [];
  const { work, stored } = first.value;
  const result: ScoredMember[] = [];
  for await (const page of first.value.iterateElements('contents')) {
    if (work.charge(page.length * cheapStepUnits)) await work.pause();
    let kept = page.map(({ name, content }) => ({
      member: name,
      score: nanToZero(readWeightedScore(first, content)),
    }));
    for (const other of others) {
      if (kept.length === 0) break;
      const contents = await other.value.findEach(
        kept.map(({ member }) => member),
        'contents',
      );
      kept = kept.flatMap(({ member, score }, n) => {
        const joined = join(score, contents[n] && readWeightedScore(other, contents[n]));
        return joined === undefined ? [] : { member, score: joined };
      });
    }
    const members = detachFromPage(
      kept.map(({ member }) => member),
      page,
    );
    result.push(...kept.map(({ member, score }, n) => ({ member: members[n] ?? member, score })));
    checkSize(result.length);
    stored?.chargeRetained(sumBy(members, ({ length }) => length + memberOverheadBytes));
  }
  return result;
}

/**
 * Sorts the inputs by size, as Redis does. The order in which scores are added affects
 * floating-point rounding.
 */
const sortBySize = (sources: readonly WeightedInput[], work: WorkMeter): Promise<WeightedInput[]> =>
  work.sort(sources, (left, right) => left.value.size - right.value.size);

const computeUnion: CombineInputs = async (sources, { aggregate, checkSize }, work) => {
  const all = new Map<string, ScoredMember>();
  const sorted = await sortBySize(sources, work);
  checkSize(sorted.at(-1)?.value.size ?? 0);
  for (const source of sorted)
    for (const { member, score } of await listWeightedMembers(source)) {
      checkSize(all.size);
      if (work.charge(1 + member.length / bytesPerUnit)) await work.pause();
      const name = member.toString('latin1');
      const known = all.get(name);
      all.set(name, {
        member,
        score: known === undefined ? score : aggregate(known.score, score),
      });
    }
  return [...all.values()];
};

const computeIntersection: CombineInputs = async (sources, options, work) =>
  joinInputs(await sortBySize(sources, work), options, (score, otherScore) =>
    otherScore === undefined ? undefined : options.aggregate(score, otherScore),
  );

const computeDifference: CombineInputs = (sources, options) =>
  joinInputs(sources, options, (score, otherScore) =>
    otherScore === undefined ? score : undefined,
  );

/** Parses `numkeys key [key ...]`, and returns the values of these keys. */
function parseInputKeys(
  name: string,
  args: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Awaitable<WeightedInput['value'][]> {
  const count = parseIntegerArg(args[0]);
  if (count < 1) throw new CommandError(`ERR at least 1 input key is needed for '${name}' command`);
  if (count >= args.length) throw new CommandError(syntaxError);
  return keyspace.work.map(findKeysAfterCount(0)(args), (key) => {
    const value = keyspace.get(key) ?? newCollection('zset', keyspace.work);
    if (Buffer.isBuffer(value) || (value.type !== 'zset' && value.type !== 'set'))
      throw new WrongTypeError();
    return value;
  });
}

/**
 * Parses the options that follow the keys. `allowedNames` lists the options that the command
 * accepts.
 */
async function parseOptions(
  args: readonly Buffer[],
  allowedNames: readonly string[],
  inputCount: number,
  work: WorkMeter,
): Promise<CombineOptions> {
  const options: CombineOptions = {
    weights: [],
    aggregate: sumScores,
    withScores: false,
    countMax: Infinity,
    checkSize: () => undefined,
  };
  for (let index = 0; index < args.length; index++) {
    if (work.charge()) await work.pause();
    const name = toUpperCase(args[index]);
    const aggregate = aggregatorsByName.get(toUpperCase(args[index + 1]));
    if (!allowedNames.includes(name)) throw new CommandError(syntaxError);
    if (name === 'WITHSCORES') options.withScores = true;
    else if (name === 'WEIGHTS' && index + inputCount < args.length) {
      const weights = args.slice(index + 1, index + 1 + inputCount);
      options.weights = await work.map(weights, (arg) =>
        parseFloatArg(arg, 'ERR weight value is not a float'),
      );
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
  /** True if the result is stored, and so must fit the job's budget. */
  readonly isStored?: boolean;
}

async function executeOperation(
  { name, combine, options: names, isStored = false }: AlgebraOperation,
  args: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<{ members: readonly ScoredMember[]; withScores: boolean }> {
  const { work } = keyspace;
  const values = await parseInputKeys(name, args, keyspace);
  const options = await parseOptions(args.slice(values.length + 1), names, values.length, work);
  if (isStored) options.checkSize = (size) => keyspace.announceElements(size);
  const sources = await work.map(values, (value, index) => ({
    value,
    weight: options.weights[index] ?? 1,
  }));
  return { members: await combine(sources, options, work), withScores: options.withScores };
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
    const { work } = keyspace;
    return scoredMembersReply(work, await work.sort(members, compareScoredMembers), withScores);
  };
}

/** Creates the handler of ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE. */
function createStoreHandler(
  name: 'zunionstore' | 'zinterstore' | 'zdiffstore',
  combine: CombineInputs,
  options: readonly string[],
): SlotHandler {
  return async ([target = noBytes, ...args], keyspace) => {
    const { members } = await executeOperation(
      { name, combine, options, isStored: true },
      args,
      keyspace,
    );
    return storeSortedSet(keyspace, target, members, name);
  };
}

const zintercard: SlotHandler = async (args, keyspace) => {
  const { work } = keyspace;
  const sets = await parseInputKeys('zintercard', args, keyspace);
  const { countMax } = await parseOptions(
    args.slice(sets.length + 1),
    ['LIMIT'],
    sets.length,
    work,
  );
  return integer(await countIntersection(sets, work, countMax));
};

const scoringOptionNames = ['WEIGHTS', 'AGGREGATE'];
const readOptions: CommandOptions<SlotCommand> = {
  keys: noKeys,
  findKeys: findKeysAfterCount(1),
  isBulk: true,
};
const storeOptions: CommandOptions<SlotCommand> = {
  findKeys: (argv) => [...argv.slice(1, 2), ...findKeysAfterCount(2)(argv)],
  permission: 'store',
  isBulk: true,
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
