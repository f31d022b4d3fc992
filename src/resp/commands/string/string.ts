/** The string commands, such as GET, SET, MGET and APPEND. */
import type { WriteOperation } from '../../../shard/apply/command.js';
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { integerIn, syntaxError, upper, wrongNumber } from '../../protocol/arguments.js';
import {
  allKeys,
  CommandError,
  type Argv,
  type ReplyMerger,
  type SlotCommand,
  type SlotHandler,
} from '../../command.js';
import { array, bulk, integer, nil, ok, type Reply } from '../../protocol/reply.js';
import { lcsCommand } from './lcs.js';
import { laterMomentIn, type TimeForm } from '../support/expiry-time.js';
import { numberCommands } from './counters.js';
import { createCommandBuilder, none } from '../support/command-builder.js';
import { checkLength, keepExpiry, padded } from '../support/strings.js';

const define = createCommandBuilder('string');

const timeForms: readonly string[] = ['EX', 'PX', 'EXAT', 'PXAT'] satisfies TimeForm[];
/** The options within each of these groups are mutually exclusive. */
const exclusive = [
  ['NX', 'XX'],
  ['KEEPTTL', 'PERSIST', ...timeForms],
];

const pairs = [1, -1, 2] as const;

const valueOf = (value: Buffer | undefined): Reply => (value === undefined ? nil : bulk(value));

/** Maps each given option to its argument, or to undefined if the option takes none. */
type Options = ReadonlyMap<string, Buffer | undefined>;

function optionsIn(words: readonly Buffer[], flags: readonly string[]): Options {
  const options = new Map<string, Buffer | undefined>();
  for (let at = 0; at < words.length; at++) {
    const name = upper(words[at]);
    const isTime = timeForms.includes(name) && at + 1 < words.length;
    const others = exclusive.find((group) => group.includes(name)) ?? [];
    const isExcluded = others.some((other) => other !== name && options.has(other));
    if (isExcluded || !(isTime || flags.includes(name))) throw new CommandError(syntaxError);
    options.set(name, isTime ? words[++at] : undefined);
  }
  return options;
}

/** Returns the expiry time that the options specify, or undefined if they specify none. */
function expiryIn(options: Options, command: string, { nowMs }: Keyspace): number | undefined {
  for (const form of ['EX', 'PX', 'EXAT', 'PXAT'] as const)
    if (options.has(form)) return laterMomentIn(options.get(form), { form, nowMs, command });
  return undefined;
}

function set([key = none, value = none, ...words]: readonly Buffer[], keys: Keyspace): Reply {
  const options = optionsIn(words, ['NX', 'XX', 'GET', 'KEEPTTL']);
  const expiresAtMs = expiryIn(options, 'set', keys);
  const isReturned = options.has('GET');
  const old = isReturned ? valueOf(keys.find(key, 'string')) : nil;
  const isRefused = options.has(keys.get(key) === undefined ? 'XX' : 'NX');
  if (isRefused) return old;
  if (options.has('KEEPTTL')) keepExpiry(keys, key, value);
  else store(keys, key, value, expiresAtMs);
  return isReturned ? old : ok;
}

/** Stores a string with an expiry time. An expiry time in the past deletes the key. */
function store(keys: Keyspace, key: Buffer, value: Buffer, expiresAtMs = 0): void {
  keys.set(key, value);
  keys.setExpiry(key, expiresAtMs);
}

const createSetexHandler =
  (name: string, form: TimeForm): SlotHandler =>
  ([key = none, time, value = none], keys) => {
    store(keys, key, value, laterMomentIn(time, { form, nowMs: keys.nowMs, command: name }));
    return ok;
  };

function getex([key = none, ...words]: readonly Buffer[], keys: Keyspace): Reply {
  const options = optionsIn(words, ['PERSIST']);
  const value = keys.find(key, 'string');
  if (value === undefined) return nil;
  const expiresAtMs = options.has('PERSIST') ? 0 : expiryIn(options, 'getex', keys);
  if (expiresAtMs !== undefined) keys.setExpiry(key, expiresAtMs);
  return bulk(value);
}

function setrange([key = none, place, bytes = none]: readonly Buffer[], keys: Keyspace): Reply {
  const offset = integerIn(place);
  if (offset < 0) throw new CommandError('ERR offset is out of range');
  const old = keys.find(key, 'string') ?? none;
  if (bytes.byteLength === 0) return integer(old.byteLength);
  checkLength(offset + bytes.byteLength);
  const value = padded(old, offset + bytes.byteLength);
  bytes.copy(value, offset);
  keepExpiry(keys, key, value);
  return integer(value.byteLength);
}

/** Returns the bytes in an inclusive range. Negative offsets count from the end. */
function getrange([key = none, from, to]: readonly Buffer[], keys: Keyspace): Reply {
  const [first, last] = [integerIn(from), integerIn(to)];
  const value = keys.find(key, 'string') ?? none;
  if (first < 0 && last < 0 && first > last) return bulk(none);
  const place = (at: number): number => (at < 0 ? Math.max(0, value.byteLength + at) : at);
  return bulk(value.subarray(place(first), place(last) + 1));
}

/**
 * Sets all key-value pairs. Returns false, and sets none, if `onlyIfAbsent` is set and any of the
 * keys exists.
 */
function setAll(words: readonly Buffer[], keys: Keyspace, isNew: boolean): boolean {
  if (words.length % 2 === 1) throw wrongNumber(isNew ? 'msetnx' : 'mset');
  const isKey = (_: Buffer, at: number): boolean => at % 2 === 0;
  if (isNew && words.filter(isKey).some((key) => keys.get(key) !== undefined)) return false;
  for (let at = 0; at < words.length; at += 2) keys.set(words[at] ?? none, words[at + 1] ?? none);
  return true;
}

const get: SlotHandler = ([key = none], keys) => valueOf(keys.find(key, 'string'));

const strlen: SlotHandler = ([key = none], keys) =>
  integer(keys.find(key, 'string')?.byteLength ?? 0);

const mget: SlotHandler = (words, keys) =>
  array(
    words.map((key) => {
      const value = keys.get(key);
      return Buffer.isBuffer(value) ? bulk(value) : nil;
    }),
  );

const setnx: SlotHandler = (words, keys) => integer(setAll(words, keys, true) ? 1 : 0);

const msetnx: SlotHandler = (words, keys) => integer(setAll(words, keys, true) ? 1 : 0);

const mset: SlotHandler = (words, keys) => {
  setAll(words, keys, false);
  return ok;
};

const getset: SlotHandler = ([key = none, value = none], keys) => {
  const old = valueOf(keys.find(key, 'string'));
  keys.set(key, value);
  return old;
};

const getdel: SlotHandler = ([key = none], keys) => {
  const old = valueOf(keys.find(key, 'string'));
  keys.delete(key);
  return old;
};

const append: SlotHandler = ([key = none, bytes = none], keys) => {
  const value = Buffer.concat([keys.find(key, 'string') ?? none, bytes]);
  keepExpiry(keys, key, value);
  return integer(value.byteLength);
};

const unconditional = { kind: 'none' } as const;

/** Converts a SET without options, or an MSET of one key, to a put operation of the log. */
function toPutOperation(argv: Argv): WriteOperation | undefined {
  const key = argv[1];
  const value = argv[2];
  if (key === undefined || value === undefined || argv.length !== 3) return undefined;
  return { kind: 'put', key, value, ttlMs: 0, condition: unconditional, returnPrevious: false };
}

const mergeMgetReplies: ReplyMerger = (parts) => {
  const items: Reply[] = [];
  for (const { reply, keyIndexes } of parts)
    for (const [indexInPart, keyIndex] of keyIndexes.entries())
      items[keyIndex] = reply.kind === 'array' ? (reply.items[indexInPart] ?? nil) : nil;
  return array(items);
};

export const stringCommands: readonly SlotCommand[] = [
  define.read('get', 2, get, { isPointRead: true }),
  define.read('strlen', 2, strlen),
  define.read('getrange', 4, getrange),
  define.read('substr', 4, getrange),
  define.read('mget', -2, mget, { keys: allKeys, mergeReplies: mergeMgetReplies }),
  define.write('set', -3, set, {
    permission: 'write',
    revealingOptionsIndex: 3,
    toWriteOperation: toPutOperation,
  }),
  define.write('setex', 4, createSetexHandler('setex', 'EX'), { permission: 'write' }),
  define.write('psetex', 4, createSetexHandler('psetex', 'PX'), { permission: 'write' }),
  define.write('setnx', 3, setnx),
  define.write('msetnx', -3, msetnx, { keys: pairs }),
  define.write('mset', -3, mset, {
    keys: pairs,
    permission: 'write',
    toWriteOperation: toPutOperation,
    mergeReplies: () => ok,
  }),
  define.write('getset', 3, getset),
  define.write('getdel', 2, getdel, { needsDiskSpace: false }),
  define.write('getex', -2, getex),
  define.write('append', 3, append),
  define.write('setrange', 4, setrange),
  lcsCommand,
  ...numberCommands,
];
