/**
 * SORT and SORT_RO, which sort the elements of a list, set or sorted set. BY and GET patterns can
 * refer to other keys.
 */
import { noBytes } from '../../../runtime/bytes.js';
import { requireWithinBudget } from '../../../config/job-budget.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import { newCollection } from '../../../shard/values/collections.js';
import { WrongTypeError, type TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { getValueType, type Values, isString } from '../../../shard/values/value.js';
import { bytesPerUnit, cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import type { JobContext, SlotCommand, SlotHandler } from '../../definition/command.js';
import {
  parseFloatArg,
  parseIntegerArg,
  syntaxError,
  toUpperCase,
  type Argv,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { integer } from '../../protocol/reply.js';
import { bulksReply } from '../support/array-replies.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { storeResult } from '../support/key-changes.js';
import { loadKeys, requirePermissions, rethrowForClient } from '../support/undeclared-keys.js';
import { loadString } from '../support/strings.js';

const define = createCommandBuilder('generic');

const notSortableError = "ERR One or more scores can't be converted into double";

const keysPerLoad = 1000;

/** The number of arguments that each option occupies, including the option's name. */
const optionArities: Readonly<Record<string, number>> = {
  ASC: 1,
  DESC: 1,
  ALPHA: 1,
  LIMIT: 3,
  STORE: 2,
  BY: 2,
  GET: 2,
};

interface ParsedOption {
  /** The option's name in upper case, or '' if the option is unknown or incomplete. */
  readonly name: string;
  readonly values: readonly Buffer[];
}

function splitOptions(args: readonly Buffer[]): readonly ParsedOption[] {
  const options: ParsedOption[] = [];
  for (let index = 0; index < args.length;) {
    const name = toUpperCase(args[index]);
    const length = optionArities[name] ?? Infinity;
    const isComplete = index + length <= args.length;
    options.push(
      isComplete
        ? { name, values: args.slice(index + 1, index + length) }
        : { name: '', values: [] },
    );
    index += isComplete ? length : 1;
  }
  return options;
}

interface SortOptions {
  readonly isDescending: boolean;
  /** True for the ALPHA option, which compares elements as text instead of as numbers. */
  readonly isAlpha: boolean;
  /** True if sorting is skipped, as for `BY nosort`. */
  readonly skipsSorting: boolean;
  readonly offset: number;
  /** The number of elements to return. A negative count means all elements. */
  readonly count: number;
  /** The pattern of the keys that hold the elements' weights. */
  readonly by: Buffer | undefined;
  /** The patterns of the values to return for each element. `#` is the element itself. */
  readonly gets: readonly Buffer[];
  /** The destination key of the STORE option. */
  readonly store: Buffer | undefined;
}

function parseSortOptions(args: readonly Buffer[]): SortOptions {
  const options = splitOptions(args);
  for (const { name, values } of options) {
    if (name === '') throw new CommandError(syntaxError);
    if (name === 'LIMIT') values.forEach((value) => parseIntegerArg(value));
  }
  const findLastOption = (...names: readonly string[]): ParsedOption | undefined =>
    options.findLast(({ name }) => names.includes(name));
  const [offset, count] = findLastOption('LIMIT')?.values ?? [];
  return {
    isDescending: findLastOption('ASC', 'DESC')?.name === 'DESC',
    isAlpha: findLastOption('ALPHA') !== undefined,
    skipsSorting: options.some(
      ({ name, values }) => name === 'BY' && values[0]?.includes('*') !== true,
    ),
    offset: offset === undefined ? 0 : Math.max(0, parseIntegerArg(offset)),
    count: count === undefined ? -1 : parseIntegerArg(count),
    by: findLastOption('BY')?.values[0],
    gets: options.flatMap(({ name, values }) => (name === 'GET' ? values : [])),
    store: findLastOption('STORE')?.values[0],
  };
}

async function loadSortedElements(
  key: Buffer,
  order: SortOptions,
  keyspace: TransactionKeyspace,
  job: JobContext | undefined,
): Promise<readonly Buffer[]> {
  const value = keyspace.get(key);
  if (value === undefined) return [];
  if (isString(value) || value.type === 'hash' || value.type === 'stream')
    throw new WrongTypeError();
  checkResultLength(value.size, order);
  const { work } = keyspace;
  const elements = await listElements(value);
  if (!order.skipsSorting) {
    if (order.by === undefined) return sortElements(work, elements, elements, order);
    return sortElements(work, elements, await lookUp(order.by, elements, keyspace, job), order);
  }
  // A set has no defined order. As in Redis, its members are sorted as text for STORE and scripts.
  if (getValueType(value) === 'set' && (order.store !== undefined || job?.isInScript === true))
    return sortElements(work, elements, elements, { ...order, isAlpha: true });
  return order.isDescending ? elements.toReversed() : elements;
}

async function listElements(value: Values['list' | 'set' | 'zset']): Promise<readonly Buffer[]> {
  if (value.type === 'list') return value.slice(0, value.size);
  if (value.type === 'set') return value.members();
  return value.work.map(await value.select({}), ({ member }) => member, cheapStepUnits);
}

/**
 * Returns, for each element, the string that a pattern such as `weight_*`, or the hash field that
 * `user_*->age`, names. A missing key or one of another type yields undefined. The keys are loaded
 * together, because they may be on other nodes.
 */
async function lookUp(
  pattern: Buffer,
  elements: readonly Buffer[],
  keyspace: TransactionKeyspace,
  job: JobContext | undefined,
): Promise<readonly (Buffer | undefined)[]> {
  if (pattern.length === 1 && pattern.includes('#')) return elements;
  const star = pattern.indexOf('*');
  if (star < 0 || elements.length === 0) return [];
  const { permissions, limits } = requirePermissions(job);
  const arrow = pattern.indexOf('->', star + 1);
  const field = arrow < 0 ? noBytes : pattern.subarray(arrow + 2);
  const suffix = pattern.subarray(star + 1, field.length > 0 ? arrow : undefined);
  const toKey = (element: Buffer): Buffer | undefined => {
    const key = Buffer.concat([pattern.subarray(0, star), element, suffix]);
    keyspace.work.charge(key.length / bytesPerUnit);
    const storedKey = keyspace.toStoredKey(key);
    try {
      permissions.requireKey('read', storedKey);
    } catch (cause) {
      rethrowForClient(cause);
    }
    return storedKey.length === 0 || storedKey.length > limits.keyBytesMax ? undefined : key;
  };
  const readKey = (key: Buffer | undefined): Awaitable<Buffer | undefined> => {
    const value = key && keyspace.get(key);
    if (value && isString(value)) return field.length === 0 ? loadString(value) : undefined;
    return value?.type === 'hash' && field.length > 0 ? value.get(field) : undefined;
  };
  const values: (Buffer | undefined)[] = [];
  for (let at = 0; at < elements.length; at += keysPerLoad) {
    const keys = await keyspace.work.map(elements.slice(at, at + keysPerLoad), toKey, 2);
    await loadKeys(
      keys.filter((key) => key !== undefined),
      keyspace,
      job,
    );
    for (const key of keys) values.push(await readKey(key));
  }
  return values;
}

/**
 * Sorts elements by their weights: numerically, or bytewise for ALPHA. Elements with equal numbers
 * are ordered bytewise. A missing weight counts as 0, and for ALPHA comes first.
 */
async function sortElements(
  work: WorkMeter,
  elements: readonly Buffer[],
  weights: readonly (Buffer | undefined)[],
  { isAlpha, isDescending }: SortOptions,
): Promise<readonly Buffer[]> {
  const toSortScore = (weight: Buffer | undefined): number => {
    if (isAlpha) return weight === undefined ? 0 : 1;
    return weight === undefined || weight.length === 0
      ? 0
      : parseFloatArg(weight, notSortableError);
  };
  const direction = isDescending ? -1 : 1;
  const weighted = await work.map(elements, (element, index) => {
    const weight = weights[index];
    work.charge((weight?.length ?? 0) / bytesPerUnit);
    return {
      element,
      number: toSortScore(weight),
      text: isAlpha ? (weight ?? noBytes) : element,
    };
  });
  const sorted = await work.sort(weighted, (left, right) => {
    if (left.number !== right.number) return left.number < right.number ? -direction : direction;
    work.charge(left.text.length / bytesPerUnit);
    return direction * Buffer.compare(left.text, right.text);
  });
  return work.map(sorted, ({ element }) => element, cheapStepUnits);
}

/**
 * Limits the size of SORT's result, which repeated GET options would otherwise multiply without
 * bound.
 */
export const resultElementsMax = 1_000_000;

/** Throws if the result for a collection of this size is too long to return or to store. */
function checkResultLength(size: number, { offset, count, gets, store }: SortOptions): void {
  const length = Math.min(size - offset, count < 0 ? size : count) * Math.max(1, gets.length);
  if (length > resultElementsMax)
    throw new CommandError(`ERR SORT has more than ${resultElementsMax} elements: use LIMIT`);
  if (store !== undefined) requireWithinBudget('records', length);
}

const sort: SlotHandler = async ([key = noBytes, ...args], keyspace, job) => {
  const order = parseSortOptions(args);
  const { offset, count, gets, store } = order;
  const all = await loadSortedElements(key, order, keyspace, job);
  const selected = all.slice(offset, count < 0 ? undefined : offset + count);
  const { work } = keyspace;
  const columns: (readonly (Buffer | undefined)[])[] = [];
  for (const pattern of gets) columns.push(await lookUp(pattern, selected, keyspace, job));
  if (gets.length === 0) columns.push(selected);
  const values: (Buffer | undefined)[] = [];
  const addRow = (_: Buffer, at: number): void => {
    for (const column of columns) values.push(column[at]);
  };
  await work.forEach(selected, addRow, columns.length * cheapStepUnits);
  if (store === undefined) return bulksReply(work, values);
  const list = newCollection('list', work);
  await list.splice(0, 0, await work.map(values, (value) => value ?? noBytes, cheapStepUnits));
  storeResult(keyspace, store, list.size > 0 ? list : undefined, 'sortstore');
  return integer(values.length);
};

const sortRo: SlotHandler = (args, keyspace, job) => {
  if (parseSortOptions(args.slice(1)).store !== undefined) throw new CommandError(syntaxError);
  return sort(args, keyspace, job);
};

/** Returns the key to sort, followed by the destination of the STORE option if there is one. */
function findSortKeys(argv: Argv): readonly Buffer[] {
  const store = splitOptions(argv.slice(2)).findLast(({ name }) => name === 'STORE');
  return [...argv.slice(1, 2), ...(store?.values ?? [])];
}

export const sortCommands: readonly SlotCommand[] = [
  define.write('sort', -2, sort, { findKeys: findSortKeys, permission: 'copy', loadsKeys: true }),
  define.read('sort_ro', -2, sortRo, { findKeys: (argv) => argv.slice(1, 2), loadsKeys: true }),
];
