/** The list commands, including the blocking ones such as BLPOP and BLMOVE. */
import type { Keyspace } from '../../shard/values/keyspace.js';
import type { ListValue } from '../../shard/values/list-value.js';
import {
  countIn,
  integerIn,
  keysBehindCount,
  syntaxError,
  timeoutIn,
  upper,
} from '../protocol/arguments.js';
import {
  allKeysButLast,
  CommandError,
  firstTwoKeys,
  noKeys,
  type SlotCommand,
  type SlotHandler,
} from '../command.js';
import { array, bulk, integer, nil, nilArray, ok, type Reply } from '../protocol/reply.js';
import { createCommandBuilder, none, type CommandOptions } from './support/command-builder.js';

const define = createCommandBuilder('list');

type End = 'LEFT' | 'RIGHT';

/** A search reads this many elements at a time, because the first match may come early. */
const pageLength = 100;

function endIn(word: Buffer | undefined): End {
  const end = upper(word);
  if (end === 'LEFT' || end === 'RIGHT') return end;
  throw new CommandError(syntaxError);
}

/**
 * Pushes elements as if one by one, so the last argument ends up outermost. Returns the new length.
 */
async function push(list: ListValue, end: End, elements: readonly Buffer[]): Promise<number> {
  if (end === 'LEFT') await list.splice(0, 0, elements.toReversed());
  else await list.splice(list.size, 0, elements);
  return list.size;
}

/** Pops up to `count` elements, and returns them outermost first. */
async function pop(list: ListValue, end: End, count: number): Promise<readonly Buffer[]> {
  const length = Math.min(count, list.size);
  if (end === 'LEFT') return list.splice(0, length);
  return (await list.splice(list.size - length, length)).toReversed();
}

/**
 * Parses a list index, where a negative index counts from the end. The result may be out of range.
 */
function placeIn({ size }: ListValue, word: Buffer | undefined): number {
  const place = integerIn(word);
  return place < 0 ? size + place : place;
}

/**
 * Converts the inclusive range `first..last` to a half-open range within the list. Negative indexes
 * count from the end.
 */
function rangeOf(size: number, first: number, last: number): readonly [from: number, to: number] {
  const from = Math.max(0, first < 0 ? size + first : first);
  const to = Math.min(size, (last < 0 ? size + last : last) + 1);
  return from < to ? [from, to] : [0, 0];
}

/**
 * Yields the indexes of the elements that equal `wanted`, searching at most `lengthMax` elements
 * from one end.
 */
async function* placesOf(
  list: ListValue,
  wanted: Buffer,
  { from = 'LEFT', lengthMax = Infinity }: { readonly from?: End; readonly lengthMax?: number },
): AsyncGenerator<number> {
  const { size } = list;
  const end = Math.min(size, lengthMax);
  for (let seen = 0; seen < end; seen += pageLength) {
    const length = Math.min(pageLength, end - seen);
    const start = from === 'LEFT' ? seen : size - seen - length;
    const page = await list.slice(start, start + length);
    const places = page.flatMap((element, at) => (element.equals(wanted) ? [start + at] : []));
    yield* from === 'LEFT' ? places : places.reverse();
  }
}

async function collect<T>(values: AsyncIterable<T>, countMax: number): Promise<T[]> {
  const found: T[] = [];
  if (countMax > 0) for await (const value of values) if (found.push(value) >= countMax) break;
  return found;
}

async function popCommand(
  [key = none, word, more]: readonly Buffer[],
  keys: Keyspace,
  end: End,
): Promise<Reply> {
  if (more !== undefined)
    throw new CommandError(
      `ERR wrong number of arguments for '${end === 'LEFT' ? 'lpop' : 'rpop'}' command`,
    );
  const count =
    word === undefined
      ? undefined
      : countIn(word, 0, 'ERR value is out of range, must be positive');
  const list = keys.find(key, 'list');
  if (list === undefined) return count === undefined ? nil : nilArray;
  const popped = (await pop(list, end, count ?? 1)).map(bulk);
  return count === undefined ? (popped[0] ?? nil) : array(popped);
}

/**
 * Pops an element from one list and pushes it onto another. The source and destination may be the
 * same list.
 */
async function move(
  [source = none, target = none]: readonly Buffer[],
  keys: Keyspace,
  [from, to]: readonly [from: End, to: End],
): Promise<Reply> {
  const list = keys.find(source, 'list');
  if (list === undefined) return nil;
  const other = keys.open(target, 'list');
  const moved = await pop(list, from, 1);
  await push(other, to, moved);
  return bulk(moved[0] ?? none);
}

interface PopRequest {
  readonly names: readonly Buffer[];
  readonly end: End;
  readonly count: number;
}

/** Parses the arguments of LMPOP. */
function popRequest(words: readonly Buffer[]): PopRequest {
  const length = countIn(words[0], 1, 'ERR numkeys should be greater than 0');
  const [where, option, number, ...more] = words.slice(length + 1);
  const end = endIn(where);
  let count = 1;
  if (option !== undefined) {
    if (upper(option) !== 'COUNT' || number === undefined) throw new CommandError(syntaxError);
    count = countIn(number, 1, 'ERR count should be greater than 0');
    if (more.length > 0) throw new CommandError(syntaxError);
  }
  return { names: words.slice(1, length + 1), end, count };
}

/** Pops from the first key that holds a list. Returns undefined if none of the keys exists. */
async function popFirst(
  { names, end, count }: PopRequest,
  keys: Keyspace,
): Promise<readonly [key: Reply, elements: readonly Reply[]] | undefined> {
  for (const key of names) {
    const list = keys.find(key, 'list');
    if (list !== undefined) return [bulk(key), (await pop(list, end, count)).map(bulk)];
  }
  return undefined;
}

/** Executes a parsed LMPOP or BLMPOP, and builds its reply. */
async function popSome(request: PopRequest, keys: Keyspace): Promise<Reply> {
  const popped = await popFirst(request, keys);
  return popped === undefined ? nilArray : array([popped[0], array(popped[1])]);
}

interface PositionOptions {
  rank: number;
  /** The COUNT option. Without it, LPOS replies with a single index instead of an array. */
  count: number | undefined;
  lengthMax: number;
}

function positionOptions(words: readonly Buffer[]): PositionOptions {
  const options: PositionOptions = { rank: 1, count: undefined, lengthMax: Infinity };
  for (let at = 0; at < words.length; at += 2) {
    const [name, value] = [upper(words[at]), words[at + 1]];
    if (value === undefined) throw new CommandError(syntaxError);
    if (name === 'RANK') options.rank = integerIn(value);
    else if (name === 'COUNT') options.count = countIn(value, 0, "ERR COUNT can't be negative");
    else if (name === 'MAXLEN')
      options.lengthMax = countIn(value, 0, "ERR MAXLEN can't be negative") || Infinity;
    else throw new CommandError(syntaxError);
    if (options.rank === 0) throw new CommandError(rankIsZero);
  }
  return options;
}

const rankIsZero =
  "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... " +
  'or use negative to start from the end of the list';

async function lpos(
  [key = none, element = none, ...words]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  const { rank, count, lengthMax } = positionOptions(words);
  const list = keys.find(key, 'list');
  const skipped = Math.abs(rank) - 1;
  const found =
    list === undefined
      ? []
      : await collect(
          placesOf(list, element, { from: rank < 0 ? 'RIGHT' : 'LEFT', lengthMax }),
          skipped + (count === 0 ? Infinity : (count ?? 1)),
        );
  const places = found.slice(skipped).map(integer);
  return count === undefined ? (places[0] ?? nil) : array(places);
}

async function linsert(
  [key = none, where, pivot = none, element = none]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  const side = upper(where);
  if (side !== 'BEFORE' && side !== 'AFTER') throw new CommandError(syntaxError);
  const list = keys.find(key, 'list');
  if (list === undefined) return integer(0);
  const [place] = await collect(placesOf(list, pivot, {}), 1);
  if (place === undefined) return integer(-1);
  await list.splice(side === 'BEFORE' ? place : place + 1, 0, [element]);
  return integer(list.size);
}

async function lrem(
  [key = none, word, element = none]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  const count = integerIn(word);
  const list = keys.find(key, 'list');
  if (list === undefined) return integer(0);
  const from = count < 0 ? 'RIGHT' : 'LEFT';
  const places = await collect(placesOf(list, element, { from }), Math.abs(count) || Infinity);
  if (from === 'RIGHT') places.reverse();
  // Each half of the list is spliced separately, so that the elements between matches near the two
  // ends need not move.
  const middle = list.size / 2;
  await removePlaces(
    list,
    places.filter((place) => place >= middle),
  );
  await removePlaces(
    list,
    places.filter((place) => place < middle),
  );
  return integer(places.length);
}

/**
 * Removes the elements at the given ascending indexes in one splice, so that the elements between
 * them move only once.
 */
async function removePlaces(list: ListValue, places: readonly number[]): Promise<void> {
  const [first = 0, last = first - 1] = [places[0], places.at(-1)];
  const between = await list.slice(first, last + 1);
  const removed = new Set(places);
  const kept = between.filter((_, at) => !removed.has(first + at));
  await list.splice(first, between.length, kept);
}

async function lindex([key = none, word]: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  const list = keys.find(key, 'list');
  if (list === undefined) return nil;
  const place = placeIn(list, word);
  const [found] = place < 0 ? [] : await list.slice(place, place + 1);
  return found === undefined ? nil : bulk(found);
}

async function lset(
  [key = none, word, value = none]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  const list = keys.find(key, 'list');
  if (list === undefined) throw new CommandError('ERR no such key');
  const place = placeIn(list, word);
  if (place < 0 || place >= list.size) throw new CommandError('ERR index out of range');
  await list.splice(place, 1, [value]);
  return ok;
}

async function lrange(
  [key = none, first, last]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  const wanted = [integerIn(first), integerIn(last)] as const;
  const list = keys.find(key, 'list');
  return array(
    list === undefined ? [] : (await list.slice(...rangeOf(list.size, ...wanted))).map(bulk),
  );
}

async function ltrim([key = none, first, last]: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  const wanted = [integerIn(first), integerIn(last)] as const;
  const list = keys.find(key, 'list');
  if (list === undefined) return ok;
  await list.trim(...rangeOf(list.size, ...wanted));
  return ok;
}

function createPushHandler(end: End): SlotHandler {
  return async ([key = none, ...elements], keys) =>
    integer(await push(keys.open(key, 'list'), end, elements));
}

/** Creates the handler of LPUSHX or RPUSHX, which push only onto an existing list. */
function createPushxHandler(end: End): SlotHandler {
  return async ([key = none, ...elements], keys) => {
    const list = keys.find(key, 'list');
    return integer(list === undefined ? 0 : await push(list, end, elements));
  };
}

/** Creates the handler of BLPOP or BRPOP. The handler only validates the timeout, and replies nil to make the command block. */
function createBlockingPopHandler(end: End): SlotHandler {
  return async (words, keys) => {
    timeoutIn(words.at(-1));
    const popped = await popFirst({ names: words.slice(0, -1), end, count: 1 }, keys);
    return popped === undefined ? nilArray : array([popped[0], ...popped[1]]);
  };
}

const lpop: SlotHandler = (words, keys) => popCommand(words, keys, 'LEFT');

const rpop: SlotHandler = (words, keys) => popCommand(words, keys, 'RIGHT');

const llen: SlotHandler = ([key = none], keys) => integer(keys.find(key, 'list')?.size ?? 0);

const rpoplpush: SlotHandler = (words, keys) => move(words, keys, ['RIGHT', 'LEFT']);

const lmove: SlotHandler = ([source = none, target = none, from, to], keys) =>
  move([source, target], keys, [endIn(from), endIn(to)]);

const lmpop: SlotHandler = (words, keys) => popSome(popRequest(words), keys);

const blmpop: SlotHandler = ([timeout, ...words], keys) => {
  const request = popRequest(words);
  timeoutIn(timeout);
  return popSome(request, keys);
};

const blmove: SlotHandler = ([source = none, target = none, from, to, timeout], keys) => {
  const ends = [endIn(from), endIn(to)] as const;
  timeoutIn(timeout);
  return move([source, target], keys, ends);
};

const brpoplpush: SlotHandler = (words, keys) => {
  timeoutIn(words[2]);
  return move(words, keys, ['RIGHT', 'LEFT']);
};

const blockingPopOptions: CommandOptions<SlotCommand> = {
  keys: allKeysButLast,
  needsDiskSpace: false,
  forbiddenInScripts: true,
  blocking: { type: 'list', keysMax: Infinity, timeoutIndex: -1 },
};

const blockingMoveOptions: CommandOptions<SlotCommand> = {
  keys: firstTwoKeys,
  permission: 'move',
  forbiddenInScripts: true,
  // A blocking move waits only for its source, which is the first key.
  blocking: { type: 'list', keysMax: 1, timeoutIndex: -1 },
};

export const listCommands: readonly SlotCommand[] = [
  define.write('lpush', -3, createPushHandler('LEFT'), { permission: 'write' }),
  define.write('rpush', -3, createPushHandler('RIGHT'), { permission: 'write' }),
  define.write('lpushx', -3, createPushxHandler('LEFT')),
  define.write('rpushx', -3, createPushxHandler('RIGHT')),
  define.write('lpop', -2, lpop, { needsDiskSpace: false }),
  define.write('rpop', -2, rpop, { needsDiskSpace: false }),
  define.read('llen', 2, llen),
  define.read('lindex', 3, lindex),
  define.read('lrange', 4, lrange),
  define.read('lpos', -3, lpos),
  define.write('lset', 4, lset),
  define.write('linsert', 5, linsert),
  define.write('lrem', 4, lrem, { needsDiskSpace: false }),
  define.write('ltrim', 4, ltrim, { needsDiskSpace: false }),
  define.write('rpoplpush', 3, rpoplpush, { keys: firstTwoKeys, permission: 'move' }),
  define.write('lmove', 5, lmove, { keys: firstTwoKeys, permission: 'move' }),
  define.write('lmpop', -4, lmpop, {
    keys: noKeys,
    findKeys: keysBehindCount(1),
    needsDiskSpace: false,
  }),
  define.write('blmpop', -5, blmpop, {
    keys: noKeys,
    findKeys: keysBehindCount(2),
    needsDiskSpace: false,
    forbiddenInScripts: true,
    blocking: { type: 'list', keysMax: Infinity, timeoutIndex: 1 },
  }),
  define.write('blpop', -3, createBlockingPopHandler('LEFT'), blockingPopOptions),
  define.write('brpop', -3, createBlockingPopHandler('RIGHT'), blockingPopOptions),
  define.write('blmove', 6, blmove, blockingMoveOptions),
  define.write('brpoplpush', 4, brpoplpush, blockingMoveOptions),
];
