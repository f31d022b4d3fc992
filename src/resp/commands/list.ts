/** The list commands, including the blocking ones such as BLPOP and BLMOVE. */
import { noBytes } from '../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../shard/values/keyspace.js';
import { type ListValue, skimLength } from '../../shard/values/list-value.js';
import { cheapStepUnits } from '../../shard/values/work-meter.js';
import {
  allKeysButLast,
  firstTwoKeys,
  noKeys,
  type SlotCommand,
  type SlotHandler,
} from '../definition/command.js';
import {
  parseCountArg,
  parseIntegerArg,
  findKeysAfterCount,
  syntaxError,
  parseTimeoutArg,
  toUpperCase,
} from '../protocol/arguments.js';
import { CommandError } from '../protocol/errors.js';
import {
  array,
  bulk,
  bulkOrNil,
  integer,
  nil,
  nilArray,
  ok,
  type Reply,
} from '../protocol/reply.js';
import { arrayReply, bulksReply } from './support/array-replies.js';
import { createCommandBuilder, type CommandOptions } from './support/command-builder.js';
import { parseMultiPop, type PopRequest } from './support/multi-pop.js';
import { buildPagedReply, computeReplyBytesMin } from './support/paged-reply.js';

const define = createCommandBuilder('list');

type ListEnd = 'LEFT' | 'RIGHT';

const pushEvents = { LEFT: 'lpush', RIGHT: 'rpush' } as const;
const popEvents = { LEFT: 'lpop', RIGHT: 'rpop' } as const;

/** The estimated memory of one match of a search, until the reply is sent. */
const matchBytes = 64;

function parseListEnd(arg: Buffer | undefined): ListEnd {
  const end = toUpperCase(arg);
  if (end === 'LEFT' || end === 'RIGHT') return end;
  throw new CommandError(syntaxError);
}

/**
 * Pushes the elements one after another, so the last one ends up at the given end of the list.
 * Returns the list's new length.
 */
async function pushElements(
  list: ListValue,
  end: ListEnd,
  elements: readonly Buffer[],
): Promise<number> {
  if (end === 'LEFT') await list.splice(0, 0, elements.toReversed());
  else await list.splice(list.size, 0, elements);
  return list.size;
}

/**
 * Pops up to `count` elements from one end of the list, and returns them in the order in which they
 * were popped.
 */
async function popElements(
  list: ListValue,
  end: ListEnd,
  count: number,
): Promise<readonly Buffer[]> {
  const length = Math.min(count, list.size);
  if (end === 'LEFT') return list.splice(0, length);
  return (await list.splice(list.size - length, length)).toReversed();
}

/**
 * Parses a list index, where a negative index counts from the end. The result may be out of range.
 */
function parseIndex({ size }: ListValue, arg: Buffer | undefined): number {
  const index = parseIntegerArg(arg);
  return index < 0 ? size + index : index;
}

/**
 * Converts the inclusive range `first..last` to a half-open range within the list. Negative indexes
 * count from the end.
 */
function clampRange(
  size: number,
  first: number,
  last: number,
): readonly [from: number, to: number] {
  const from = Math.max(0, first < 0 ? size + first : first);
  const to = Math.min(size, (last < 0 ? size + last : last) + 1);
  return from < to ? [from, to] : [0, 0];
}

/**
 * Yields the indexes of the elements that equal `wanted`, searching at most `lengthMax` elements
 * from one end.
 */
async function* findIndexes(
  list: ListValue,
  wanted: Buffer,
  { from = 'LEFT', lengthMax = Infinity }: { readonly from?: ListEnd; readonly lengthMax?: number },
): AsyncGenerator<number> {
  const { size } = list;
  const end = Math.min(size, lengthMax);
  for (let seen = 0; seen < end; seen += skimLength) {
    const length = Math.min(skimLength, end - seen);
    const start = from === 'LEFT' ? seen : size - seen - length;
    const page = await list.skim(start, start + length);
    const indexes: number[] = [];
    // Comparing the last byte first avoids most calls into native code.
    const last = wanted.length - 1;
    for (const [offset, element] of page.entries())
      if (element[last] === wanted[last] && element.equals(wanted)) indexes.push(start + offset);
    list.stored?.chargeRetained(indexes.length * matchBytes);
    list.work.charge(indexes.length);
    yield* from === 'LEFT' ? indexes : indexes.reverse();
  }
}

async function collectUpTo<T>(values: AsyncIterable<T>, countMax: number): Promise<T[]> {
  const found: T[] = [];
  if (countMax > 0) for await (const value of values) if (found.push(value) >= countMax) break;
  return found;
}

async function executePop(
  [key = noBytes, arg, extraArgs]: readonly Buffer[],
  keyspace: TransactionKeyspace,
  end: ListEnd,
): Promise<Reply> {
  if (extraArgs !== undefined)
    throw new CommandError(
      `ERR wrong number of arguments for '${end === 'LEFT' ? 'lpop' : 'rpop'}' command`,
    );
  const count =
    arg === undefined
      ? undefined
      : parseCountArg(arg, 0, 'ERR value is out of range, must be positive');
  const list = keyspace.find(key, 'list');
  if (list === undefined) return count === undefined ? nil : nilArray;
  const popped = await popElements(list, end, count ?? 1);
  if (popped.length > 0) keyspace.notify(popEvents[end], key);
  return count === undefined ? bulkOrNil(popped[0]) : bulksReply(keyspace.work, popped);
}

/**
 * Pops an element from one list and pushes it onto another. The source and destination may be the
 * same list.
 */
async function moveElement(
  [source = noBytes, target = noBytes]: readonly Buffer[],
  keyspace: TransactionKeyspace,
  [from, to]: readonly [from: ListEnd, to: ListEnd],
): Promise<Reply> {
  const list = keyspace.find(source, 'list');
  if (list === undefined) return nil;
  const other = keyspace.getOrCreate(target, 'list');
  const moved = await popElements(list, from, 1);
  await pushElements(other, to, moved);
  keyspace.notify(pushEvents[to], target);
  keyspace.notify(popEvents[from], source);
  return bulk(moved[0] ?? noBytes);
}

/** Pops from the first key that holds a list. Returns undefined if none of the keys exists. */
async function popFromFirstKey(
  { keys: names, end, count }: PopRequest<ListEnd>,
  keyspace: TransactionKeyspace,
): Promise<readonly [key: Reply, elements: readonly Reply[]] | undefined> {
  for (const key of names) {
    if (keyspace.work.charge()) await keyspace.work.pause();
    const list = keyspace.find(key, 'list');
    if (list === undefined) continue;
    const popped = await popElements(list, end, count);
    keyspace.notify(popEvents[end], key);
    return [bulk(key), await keyspace.work.map(popped, bulk, cheapStepUnits)];
  }
  return undefined;
}

/** Executes a parsed LMPOP or BLMPOP, and builds its reply. */
async function executeMultiPop(
  request: PopRequest<ListEnd>,
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const popped = await popFromFirstKey(request, keyspace);
  return popped === undefined ? nilArray : array([popped[0], array(popped[1])]);
}

interface LposOptions {
  /**
   * The RANK option: the number of the first match to return. A negative rank searches from the
   * tail.
   */
  rank: number;
  /** The COUNT option. Without it, LPOS replies with a single index instead of an array. */
  count: number | undefined;
  /** The MAXLEN option: the most elements to compare. */
  lengthMax: number;
}

function parseLposOptions(args: readonly Buffer[]): LposOptions {
  const options: LposOptions = { rank: 1, count: undefined, lengthMax: Infinity };
  for (let offset = 0; offset < args.length; offset += 2) {
    const [name, value] = [toUpperCase(args[offset]), args[offset + 1]];
    if (value === undefined) throw new CommandError(syntaxError);
    if (name === 'RANK') options.rank = parseIntegerArg(value);
    else if (name === 'COUNT')
      options.count = parseCountArg(value, 0, "ERR COUNT can't be negative");
    else if (name === 'MAXLEN')
      options.lengthMax = parseCountArg(value, 0, "ERR MAXLEN can't be negative") || Infinity;
    else throw new CommandError(syntaxError);
    if (options.rank === 0) throw new CommandError(zeroRankError);
  }
  return options;
}

const zeroRankError =
  "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... " +
  'or use negative to start from the end of the list';

async function lpos(
  [key = noBytes, element = noBytes, ...args]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const { rank, count, lengthMax } = parseLposOptions(args);
  const list = keyspace.find(key, 'list');
  const skipped = Math.abs(rank) - 1;
  const found =
    list === undefined
      ? []
      : await collectUpTo(
          findIndexes(list, element, { from: rank < 0 ? 'RIGHT' : 'LEFT', lengthMax }),
          skipped + (count === 0 ? Infinity : (count ?? 1)),
        );
  if (count !== undefined) return arrayReply(keyspace.work, found.slice(skipped), integer);
  const index = found[skipped];
  return index === undefined ? nil : integer(index);
}

async function linsert(
  [key = noBytes, where, pivot = noBytes, element = noBytes]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const side = toUpperCase(where);
  if (side !== 'BEFORE' && side !== 'AFTER') throw new CommandError(syntaxError);
  const list = keyspace.find(key, 'list');
  if (list === undefined) return integer(0);
  const [index] = await collectUpTo(findIndexes(list, pivot, {}), 1);
  if (index === undefined) return integer(-1);
  await list.splice(side === 'BEFORE' ? index : index + 1, 0, [element]);
  keyspace.notify('linsert', key);
  return integer(list.size);
}

async function lrem(
  [key = noBytes, arg, element = noBytes]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const count = parseIntegerArg(arg);
  const list = keyspace.find(key, 'list');
  if (list === undefined) return integer(0);
  const from = count < 0 ? 'RIGHT' : 'LEFT';
  const indexes = await collectUpTo(
    findIndexes(list, element, { from }),
    Math.abs(count) || Infinity,
  );
  if (from === 'RIGHT') indexes.reverse();
  // Each half of the list is spliced separately, so that the elements between matches near the two
  // ends need not move.
  const middle = list.size / 2;
  await list.removeIndexes(indexes.filter((index) => index >= middle));
  await list.removeIndexes(indexes.filter((index) => index < middle));
  if (indexes.length > 0) keyspace.notify('lrem', key);
  return integer(indexes.length);
}

async function lindex(
  [key = noBytes, arg]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const list = keyspace.find(key, 'list');
  if (list === undefined) return nil;
  const index = parseIndex(list, arg);
  const [found] = index < 0 ? [] : await list.slice(index, index + 1);
  return found === undefined ? nil : bulk(found);
}

async function lset(
  [key = noBytes, arg, value = noBytes]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const list = keyspace.find(key, 'list');
  if (list === undefined) throw new CommandError('ERR no such key');
  const index = parseIndex(list, arg);
  if (index < 0 || index >= list.size) throw new CommandError('ERR index out of range');
  await list.splice(index, 1, [value]);
  keyspace.notify('lset', key);
  return ok;
}

const lrange: SlotHandler = ([key = noBytes, first, last], keyspace, _job, version) => {
  const wanted = [parseIntegerArg(first), parseIntegerArg(last)] as const;
  const list = keyspace.find(key, 'list');
  if (list === undefined) return array([]);
  const [from, to] = clampRange(list.size, ...wanted);
  return buildPagedReply(keyspace.work, version, {
    stored: list.stored,
    pages: list.iterate(from, to),
    toReply: (page) => array(page.map(bulk)),
    bytesMin: computeReplyBytesMin(list, to - from),
  });
};

async function ltrim(
  [key = noBytes, first, last]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const wanted = [parseIntegerArg(first), parseIntegerArg(last)] as const;
  const list = keyspace.find(key, 'list');
  if (list === undefined) return ok;
  await list.trim(...clampRange(list.size, ...wanted));
  keyspace.notify('ltrim', key);
  return ok;
}

function createPushHandler(end: ListEnd): SlotHandler {
  return async ([key = noBytes, ...elements], keyspace) => {
    const length = await pushElements(keyspace.getOrCreate(key, 'list'), end, elements);
    keyspace.notify(pushEvents[end], key);
    return integer(length);
  };
}

/** Creates the handler of LPUSHX or RPUSHX, which push only onto an existing list. */
function createPushxHandler(end: ListEnd): SlotHandler {
  const push = createPushHandler(end);
  return (args, keyspace) =>
    keyspace.find(args[0] ?? noBytes, 'list') === undefined ? integer(0) : push(args, keyspace);
}

/** Creates the handler of BLPOP or BRPOP. The handler only validates the timeout, and replies nil to make the command block. */
function createBlockingPopHandler(end: ListEnd): SlotHandler {
  return async (args, keyspace) => {
    parseTimeoutArg(args.at(-1));
    const popped = await popFromFirstKey({ keys: args.slice(0, -1), end, count: 1 }, keyspace);
    return popped === undefined ? nilArray : array([popped[0], ...popped[1]]);
  };
}

const lpop: SlotHandler = (args, keyspace) => executePop(args, keyspace, 'LEFT');

const rpop: SlotHandler = (args, keyspace) => executePop(args, keyspace, 'RIGHT');

const llen: SlotHandler = ([key = noBytes], keyspace) =>
  integer(keyspace.find(key, 'list')?.size ?? 0);

const rpoplpush: SlotHandler = (args, keyspace) => moveElement(args, keyspace, ['RIGHT', 'LEFT']);

const lmove: SlotHandler = ([source = noBytes, target = noBytes, from, to], keyspace) =>
  moveElement([source, target], keyspace, [parseListEnd(from), parseListEnd(to)]);

const lmpop: SlotHandler = (args, keyspace) =>
  executeMultiPop(parseMultiPop(args, ['LEFT', 'RIGHT']), keyspace);

const blmpop: SlotHandler = ([timeout, ...args], keyspace) => {
  const request = parseMultiPop(args, ['LEFT', 'RIGHT']);
  parseTimeoutArg(timeout);
  return executeMultiPop(request, keyspace);
};

const blmove: SlotHandler = ([source = noBytes, target = noBytes, from, to, timeout], keyspace) => {
  const ends = [parseListEnd(from), parseListEnd(to)] as const;
  parseTimeoutArg(timeout);
  return moveElement([source, target], keyspace, ends);
};

const brpoplpush: SlotHandler = (args, keyspace) => {
  parseTimeoutArg(args[2]);
  return moveElement(args, keyspace, ['RIGHT', 'LEFT']);
};

const blockingPopOptions: CommandOptions<SlotCommand> = {
  keys: allKeysButLast,
  needsDiskSpace: false,
  blocking: { type: 'list', keysMax: Infinity, timeoutIndex: -1 },
};

const blockingMoveOptions: CommandOptions<SlotCommand> = {
  keys: firstTwoKeys,
  permission: 'move',
  // A blocking move waits only for its source, which is the first key.
  blocking: { type: 'list', keysMax: 1, timeoutIndex: -1 },
};

export const listCommands: readonly SlotCommand[] = [
  define.write('lpush', -3, createPushHandler('LEFT'), { permission: 'write', isBulk: true }),
  define.write('rpush', -3, createPushHandler('RIGHT'), { permission: 'write', isBulk: true }),
  define.write('lpushx', -3, createPushxHandler('LEFT'), { isBulk: true }),
  define.write('rpushx', -3, createPushxHandler('RIGHT'), { isBulk: true }),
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
    findKeys: findKeysAfterCount(1),
    needsDiskSpace: false,
    isBulk: true,
  }),
  define.write('blmpop', -5, blmpop, {
    keys: noKeys,
    findKeys: findKeysAfterCount(2),
    needsDiskSpace: false,
    blocking: { type: 'list', keysMax: Infinity, timeoutIndex: 1 },
  }),
  define.write('blpop', -3, createBlockingPopHandler('LEFT'), blockingPopOptions),
  define.write('brpop', -3, createBlockingPopHandler('RIGHT'), blockingPopOptions),
  define.write('blmove', 6, blmove, blockingMoveOptions),
  define.write('brpoplpush', 4, brpoplpush, blockingMoveOptions),
];
