/** The commands on a stream's entries: XADD, XTRIM, XDEL, XLEN, XRANGE, XREVRANGE and XSETID. */
import { noBytes } from '../../../runtime/bytes.js';
import {
  idPartMax,
  joinId,
  streamIdMax,
  type StreamId,
} from '../../../shard/values/stream/stream-id.js';
import type { StreamValue } from '../../../shard/values/stream/stream-value.js';
import type { SlotHandler } from '../../definition/command.js';
import {
  arityError,
  parseIntegerArg,
  parseLongArg,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, integer, nil, nilArray, ok } from '../../protocol/reply.js';
import { entryReply, idReply, isSymbol, parseBound, parseId } from './support.js';
import { buildPagedReply } from '../support/paged-reply.js';
import {
  isReferencePolicy,
  removeReferences,
  trimAcknowledged,
  type ReferencePolicy,
} from './references.js';

type Threshold =
  | { readonly kind: 'MAXLEN'; readonly length: number }
  | { readonly kind: 'MINID'; readonly id: StreamId };

/** The ids from which XADD may choose: all for `*`, those of one millisecond for `5-*`, or one. */
type IdChoice = 'any' | { readonly first: StreamId; readonly last: StreamId };

interface AddOrTrimOptions {
  threshold?: Threshold;
  isApproximate: boolean;
  limit?: number;
  policy?: ReferencePolicy;
  createsStream: boolean;
  id: IdChoice;
  /** The index of XADD's first field in the arguments. */
  fieldsIndex: number;
}

/** As in Redis, approximate trimming without LIMIT removes at most this many entries. */
const defaultTrimLimit = 10_000;

function parseNonNegative(arg: Buffer | undefined, option: string): number {
  const value = parseIntegerArg(arg);
  if (value < 0) throw new CommandError(`ERR The ${option} argument must be >= 0.`);
  return value;
}

function parseIdChoice(arg: Buffer = noBytes): IdChoice {
  if (isSymbol(arg, '*')) return 'any';
  const hasAnySequence = /^[^-]*-\*$/.test(arg.toString('latin1'));
  const first = parseId(hasAnySequence ? arg.subarray(0, -2) : arg);
  return { first, last: hasAnySequence ? first + idPartMax : first };
}

function parseOptions(args: readonly Buffer[], isAdd: boolean): AddOrTrimOptions {
  const options: AddOrTrimOptions = {
    isApproximate: false,
    createsStream: true,
    id: 'any',
    fieldsIndex: args.length,
  };
  const refuse = (reason: string): CommandError => new CommandError(`${syntaxError}, ${reason}`);
  for (let at = 1; at < args.length; at++) {
    const [name, following] = [toUpperCase(args[at]), args.length - 1 - at];
    if ((name === 'MAXLEN' || name === 'MINID') && following > 0) {
      if (options.threshold !== undefined)
        throw refuse('MAXLEN and MINID options at the same time are not compatible');
      options.isApproximate = following > 1 && isSymbol(args[at + 1], '~');
      if (options.isApproximate || (following > 1 && isSymbol(args[at + 1], '='))) at++;
      options.threshold =
        name === 'MAXLEN'
          ? { kind: name, length: parseNonNegative(args[++at], name) }
          : { kind: name, id: parseId(args[++at]) };
    } else if (name === 'LIMIT' && following > 0)
      options.limit = parseNonNegative(args[++at], name);
    else if (options.policy === undefined && isReferencePolicy(name)) options.policy = name;
    else if (!isAdd) throw new CommandError(syntaxError);
    else if (name === 'NOMKSTREAM') options.createsStream = false;
    else {
      [options.id, options.fieldsIndex] = [parseIdChoice(args[at]), at + 1];
      break;
    }
  }
  const { threshold, limit, isApproximate } = options;
  if (threshold === undefined && (limit ?? 0) > 0)
    throw refuse('LIMIT cannot be used without specifying a trimming strategy');
  if (threshold === undefined && !isAdd)
    throw refuse('XTRIM must be called with a trimming strategy');
  if (limit !== undefined && !isApproximate)
    throw refuse('LIMIT cannot be used without the special ~ option');
  return options;
}

/** Trims a stream and returns the number of entries removed. */
async function trim(stream: StreamValue, options: AddOrTrimOptions): Promise<number> {
  const { threshold, isApproximate, limit = defaultTrimLimit } = options;
  if (threshold === undefined) return 0;
  const countMax = isApproximate && limit > 0 ? limit : Infinity;
  const excess =
    threshold.kind === 'MAXLEN'
      ? Math.min(countMax, Math.max(0, stream.head.length - threshold.length))
      : await stream.countBelow(threshold.id, countMax);
  const count = isApproximate ? stream.roundToBlocks(excess) : excess;
  if (count === 0) return 0;
  if (options.policy === 'ACKED')
    return trimAcknowledged(
      stream,
      count,
      threshold.kind === 'MINID' ? threshold.id - 1n : streamIdMax,
    );
  if (options.policy === 'DELREF') await removeReferences(stream, count);
  await stream.trim(count);
  return count;
}

/** Chooses the lowest permitted id above `lastId`, so ids increase even if the clock goes back. */
function chooseId(choice: IdChoice, lastId: StreamId, nowMs: number): StreamId {
  if (lastId === streamIdMax)
    throw new CommandError(
      'ERR The stream has exhausted the last possible ID, unable to add more items',
    );
  const first = choice === 'any' ? joinId(BigInt(nowMs), 0n) : choice.first;
  const id = first > lastId ? first : lastId + 1n;
  if (choice === 'any' || id <= choice.last) return id;
  throw new CommandError(
    'ERR The ID specified in XADD is equal or smaller than the target stream top item',
  );
}

export const xadd: SlotHandler = async (args, keyspace) => {
  const [key = noBytes] = args;
  const options = parseOptions(args, true);
  const fields = args.slice(options.fieldsIndex);
  if (fields.length === 0 || fields.length % 2 === 1) throw arityError('xadd');
  if (options.id !== 'any' && options.id.last === 0n)
    throw new CommandError('ERR The ID specified in XADD must be greater than 0-0');
  const known = keyspace.find(key, 'stream');
  if (known === undefined && !options.createsStream) return nil;
  const id = chooseId(options.id, known?.head.lastId ?? 0n, keyspace.nowMs);
  const stream = known ?? keyspace.getOrCreate(key, 'stream');
  await stream.append({ id, fields });
  keyspace.notify('xadd', key);
  if (options.threshold !== undefined && (await trim(stream, options)) > 0)
    keyspace.notify('xtrim', key);
  return idReply(id);
};

export const xtrim: SlotHandler = async (args, keyspace) => {
  const options = parseOptions(args, false);
  const [key = noBytes] = args;
  const stream = keyspace.find(key, 'stream');
  if (stream === undefined) return integer(0);
  const count = await trim(stream, options);
  if (count === 0) await stream.sweep();
  else keyspace.notify('xtrim', key);
  return integer(count);
};

export const xdel: SlotHandler = async ([key = noBytes, ...ids], keyspace) => {
  const stream = keyspace.find(key, 'stream');
  if (stream === undefined) return integer(0);
  let count = 0;
  for (const id of await keyspace.work.map(ids, (arg) => parseId(arg))) {
    if (keyspace.work.charge()) await keyspace.work.pause();
    if (await stream.delete(id)) count++;
  }
  if (count > 0) keyspace.notify('xdel', key);
  return integer(count);
};

export const xlen: SlotHandler = ([key = noBytes], keyspace) =>
  integer(keyspace.find(key, 'stream')?.head.length ?? 0);

export function createRangeHandler(reverse: boolean): SlotHandler {
  return async ([key = noBytes, from, to, ...options], keyspace, _job, version) => {
    const first = parseBound(reverse ? to : from, 'start');
    const last = parseBound(reverse ? from : to, 'end');
    let count = Infinity;
    for (let at = 0; at < options.length; at += 2) {
      if (toUpperCase(options[at]) !== 'COUNT' || at + 1 === options.length)
        throw new CommandError(syntaxError);
      count = parseIntegerArg(options[at + 1]);
    }
    const stream = keyspace.find(key, 'stream');
    if (stream === undefined) return array([]);
    if (count <= 0) return nilArray;
    return buildPagedReply(keyspace.work, version, {
      stored: stream.stored,
      pages: stream.iterate({ first, last, reverse, count }),
      toReply: (page) => array(page.map(entryReply)),
    });
  };
}

export const xsetid: SlotHandler = async ([key = noBytes, idArg, ...options], keyspace) => {
  const lastId = parseId(idArg);
  const tooSmall = (than: string): CommandError =>
    new CommandError(`ERR The ID specified in XSETID is smaller than ${than}`);
  let entriesAdded: bigint | undefined;
  let deletedIdMax = 0n;
  for (let at = 0; at < options.length; at += 2) {
    const [name, value] = [toUpperCase(options[at]), options[at + 1]];
    if (name === 'ENTRIESADDED' && value !== undefined) {
      entriesAdded = parseLongArg(value);
      if (entriesAdded < 0n) throw new CommandError('ERR entries_added must be positive');
    } else if (name === 'MAXDELETEDID' && value !== undefined) {
      deletedIdMax = parseId(value);
      if (lastId < deletedIdMax) throw tooSmall('the provided max_deleted_entry_id');
    } else throw new CommandError(syntaxError);
  }
  const stream = keyspace.find(key, 'stream');
  if (stream === undefined) throw new CommandError('ERR no such key');
  if (lastId < stream.head.deletedIdMax) throw tooSmall('current max_deleted_entry_id');
  if (lastId < ((await stream.findTopId()) ?? 0n)) throw tooSmall('the target stream top item');
  if (entriesAdded !== undefined && entriesAdded < stream.head.length)
    throw new CommandError(
      'ERR The entries_added specified in XSETID is smaller than the target stream length',
    );
  // A group cannot have read more entries than were ever added. Its lag would be negative, and newer
  // versions of Redis would refuse the exported stream.
  if (entriesAdded !== undefined && entriesAdded < stream.head.entriesAdded)
    for (const group of await stream.listGroups()) {
      if (group.state.entriesRead <= entriesAdded) continue;
      group.state.entriesRead = entriesAdded;
      await group.save();
    }
  stream.update({ lastId, entriesAdded: entriesAdded ?? stream.head.entriesAdded });
  if (deletedIdMax !== 0n) stream.update({ deletedIdMax });
  keyspace.notify('xsetid', key);
  return ok;
};
