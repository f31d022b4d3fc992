/**
 * SORT and SORT_RO, which sort the elements of a list, set or sorted set. BY and GET patterns that
 * refer to other keys are rejected.
 */
import { newCollection } from '../../../shard/values/collections.js';
import { WrongTypeError, type TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { getValueType, type Value } from '../../../shard/values/value.js';
import {
  parseFloatArg,
  parseIntegerArg,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError, type Argv, type SlotCommand } from '../../command.js';
import { array, bulk, integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder, emptyBuffer } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

const notSortableError = "ERR One or more scores can't be converted into double";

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
  /** The number of times that each element appears in the reply: once per `GET #` option. */
  readonly copies: number;
  /** The destination key of the STORE option. */
  readonly store: Buffer | undefined;
}

function parseSortOptions(args: readonly Buffer[]): SortOptions {
  const options = splitOptions(args);
  for (const { name, values } of options) {
    if (name === '') throw new CommandError(syntaxError);
    if (name === 'LIMIT') values.forEach((value) => parseIntegerArg(value));
    const refersToOtherKeys =
      name === 'BY' ? values[0]?.includes('*') : values[0]?.toString() !== '#';
    if ((name === 'BY' || name === 'GET') && refersToOtherKeys)
      throw new CommandError(`ERR ${name} option of SORT denied in cluster mode.`);
  }
  const findLastOption = (...names: readonly string[]): ParsedOption | undefined =>
    options.findLast(({ name }) => names.includes(name));
  const [offset, count] = findLastOption('LIMIT')?.values ?? [];
  return {
    isDescending: findLastOption('ASC', 'DESC')?.name === 'DESC',
    isAlpha: findLastOption('ALPHA') !== undefined,
    skipsSorting: findLastOption('BY') !== undefined,
    offset: offset === undefined ? 0 : Math.max(0, parseIntegerArg(offset)),
    count: count === undefined ? -1 : parseIntegerArg(count),
    copies: Math.max(1, options.filter(({ name }) => name === 'GET').length),
    store: findLastOption('STORE')?.values[0],
  };
}

async function loadSortedElements(
  key: Buffer,
  order: SortOptions,
  keyspace: TransactionKeyspace,
): Promise<readonly Buffer[]> {
  const value = keyspace.get(key);
  if (value === undefined) return [];
  const elements = await listElements(value);
  if (!order.skipsSorting) return sortElements(elements, order);
  // A set has no defined order, so its members are sorted as text before they are stored in a list.
  if (getValueType(value) === 'set' && order.store !== undefined)
    return sortElements(elements, { ...order, isAlpha: true });
  return order.isDescending ? elements.toReversed() : elements;
}

async function listElements(value: Value): Promise<readonly Buffer[]> {
  if (Buffer.isBuffer(value) || value.type === 'hash') throw new WrongTypeError();
  if (value.type === 'list') return value.slice(0, value.size);
  if (value.type === 'set') return value.members();
  return (await value.select({})).map(({ member }) => member);
}

/**
 * Sorts elements numerically, or bytewise for ALPHA. Elements with equal numbers are ordered
 * bytewise.
 */
function sortElements(
  elements: readonly Buffer[],
  { isAlpha, isDescending }: SortOptions,
): readonly Buffer[] {
  const toSortScore = (element: Buffer): number =>
    isAlpha || element.byteLength === 0 ? 0 : parseFloatArg(element, notSortableError);
  const result = elements
    .map((element) => ({ element, number: toSortScore(element) }))
    .sort((left, right) => {
      if (left.number !== right.number) return left.number < right.number ? -1 : 1;
      return Buffer.compare(left.element, right.element);
    })
    .map(({ element }) => element);
  return isDescending ? result.reverse() : result;
}

/**
 * Limits the size of SORT's result, which repeated GET options would otherwise multiply without
 * bound.
 */
const resultElementsMax = 1_000_000;

async function sort(
  [key = emptyBuffer, ...args]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const order = parseSortOptions(args);
  const { offset, count, copies, store } = order;
  const all = await loadSortedElements(key, order, keyspace);
  const selected = all.slice(offset, count < 0 ? undefined : offset + count);
  if (selected.length * copies > resultElementsMax)
    throw new CommandError(`ERR SORT has more than ${resultElementsMax} elements: use LIMIT`);
  const elements = selected.flatMap((element) => Array.from({ length: copies }, () => element));
  if (store === undefined) return array(elements.map(bulk));
  const list = newCollection('list');
  await list.splice(0, 0, elements);
  keyspace.set(store, list);
  return integer(elements.length);
}

function sortRo(args: readonly Buffer[], keyspace: TransactionKeyspace): Promise<Reply> {
  if (parseSortOptions(args.slice(1)).store !== undefined) throw new CommandError(syntaxError);
  return sort(args, keyspace);
}

/** Returns the key to sort, followed by the destination of the STORE option if there is one. */
function findSortKeys(argv: Argv): readonly Buffer[] {
  const store = splitOptions(argv.slice(2)).findLast(({ name }) => name === 'STORE');
  return [...argv.slice(1, 2), ...(store?.values ?? [])];
}

export const sortCommands: readonly SlotCommand[] = [
  define.write('sort', -2, sort, { findKeys: findSortKeys, permission: 'copy' }),
  define.read('sort_ro', -2, sortRo, { findKeys: (argv) => argv.slice(1, 2) }),
];
