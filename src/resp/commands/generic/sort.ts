/**
 * SORT and SORT_RO, which sort the elements of a list, set or sorted set. BY and GET patterns that
 * refer to other keys are rejected.
 */
import { newCollection } from '../../../shard/values/collections.js';
import { WrongType, type Keyspace } from '../../../shard/values/keyspace.js';
import { typeOf, type Value } from '../../../shard/values/value.js';
import { floatIn, integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError, type Argv, type SlotCommand } from '../../command.js';
import { array, bulk, integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

const notSortable = "ERR One or more scores can't be converted into double";

/** The number of arguments that each option occupies, including the option's name. */
const wordsOf: Readonly<Record<string, number>> = {
  ASC: 1,
  DESC: 1,
  ALPHA: 1,
  LIMIT: 3,
  STORE: 2,
  BY: 2,
  GET: 2,
};

interface Option {
  /** The option's name in upper case, or '' if the option is unknown or incomplete. */
  readonly name: string;
  readonly values: readonly Buffer[];
}

function optionsIn(words: readonly Buffer[]): readonly Option[] {
  const options: Option[] = [];
  for (let at = 0; at < words.length;) {
    const name = upper(words[at]);
    const length = wordsOf[name] ?? Infinity;
    const isWhole = at + length <= words.length;
    options.push(
      isWhole ? { name, values: words.slice(at + 1, at + length) } : { name: '', values: [] },
    );
    at += isWhole ? length : 1;
  }
  return options;
}

interface Order {
  readonly isDescending: boolean;
  readonly isByText: boolean;
  /** True if sorting is skipped, as for `BY nosort`. */
  readonly isKept: boolean;
  readonly offset: number;
  /** The number of elements to return. A negative count means all elements. */
  readonly count: number;
  /** The number of times that each element appears in the reply: once per `GET #` option. */
  readonly copies: number;
  readonly store: Buffer | undefined;
}

function orderIn(words: readonly Buffer[]): Order {
  const options = optionsIn(words);
  for (const { name, values } of options) {
    if (name === '') throw new CommandError(syntaxError);
    if (name === 'LIMIT') values.forEach((value) => integerIn(value));
    const isForeign = name === 'BY' ? values[0]?.includes('*') : values[0]?.toString() !== '#';
    if ((name === 'BY' || name === 'GET') && isForeign)
      throw new CommandError(`ERR ${name} option of SORT denied in cluster mode.`);
  }
  const last = (...names: readonly string[]): Option | undefined =>
    options.findLast(({ name }) => names.includes(name));
  const [offset, count] = last('LIMIT')?.values ?? [];
  return {
    isDescending: last('ASC', 'DESC')?.name === 'DESC',
    isByText: last('ALPHA') !== undefined,
    isKept: last('BY') !== undefined,
    offset: offset === undefined ? 0 : Math.max(0, integerIn(offset)),
    count: count === undefined ? -1 : integerIn(count),
    copies: Math.max(1, options.filter(({ name }) => name === 'GET').length),
    store: last('STORE')?.values[0],
  };
}

async function sorted(key: Buffer, order: Order, keys: Keyspace): Promise<readonly Buffer[]> {
  const value = keys.get(key);
  if (value === undefined) return [];
  const elements = await elementsOf(value);
  if (!order.isKept) return inOrder(elements, order);
  // A set has no defined order, so its members are sorted as text before they are stored in a list.
  if (typeOf(value) === 'set' && order.store !== undefined)
    return inOrder(elements, { ...order, isByText: true });
  return order.isDescending ? elements.toReversed() : elements;
}

async function elementsOf(value: Value): Promise<readonly Buffer[]> {
  if (Buffer.isBuffer(value) || value.type === 'hash') throw new WrongType();
  if (value.type === 'list') return value.slice(0, value.size);
  if (value.type === 'set') return value.members();
  return (await value.select({})).map(({ member }) => member);
}

/**
 * Sorts elements numerically, or bytewise for ALPHA. Elements with equal numbers are ordered
 * bytewise.
 */
function inOrder(
  elements: readonly Buffer[],
  { isByText, isDescending }: Order,
): readonly Buffer[] {
  const numberOf = (element: Buffer): number =>
    isByText || element.byteLength === 0 ? 0 : floatIn(element, notSortable);
  const sorted = elements
    .map((element) => ({ element, number: numberOf(element) }))
    .sort((one, two) => {
      if (one.number !== two.number) return one.number < two.number ? -1 : 1;
      return Buffer.compare(one.element, two.element);
    })
    .map(({ element }) => element);
  return isDescending ? sorted.reverse() : sorted;
}

/**
 * Limits the size of SORT's result, which repeated GET options would otherwise multiply without
 * bound.
 */
const elementsMax = 1_000_000;

async function sort([key = none, ...words]: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  const order = orderIn(words);
  const { offset, count, copies, store } = order;
  const all = await sorted(key, order, keys);
  const chosen = all.slice(offset, count < 0 ? undefined : offset + count);
  if (chosen.length * copies > elementsMax)
    throw new CommandError(`ERR SORT has more than ${elementsMax} elements: use LIMIT`);
  const elements = chosen.flatMap((element) => Array.from({ length: copies }, () => element));
  if (store === undefined) return array(elements.map(bulk));
  const list = newCollection('list');
  await list.splice(0, 0, elements);
  keys.set(store, list);
  return integer(elements.length);
}

function sortRo(words: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  if (orderIn(words.slice(1)).store !== undefined) throw new CommandError(syntaxError);
  return sort(words, keys);
}

/** Returns the key to sort, followed by the destination of the STORE option if there is one. */
function findSortKeys(argv: Argv): readonly Buffer[] {
  const store = optionsIn(argv.slice(2)).findLast(({ name }) => name === 'STORE');
  return [...argv.slice(1, 2), ...(store?.values ?? [])];
}

export const sortCommands: readonly SlotCommand[] = [
  define.write('sort', -2, sort, { findKeys: findSortKeys, permission: 'copy' }),
  define.read('sort_ro', -2, sortRo),
];
