/** The hash commands, such as HSET, HGET and HINCRBY. */
import { noBytes } from '../../runtime/bytes.js';
import { newCollection } from '../../shard/values/collections.js';
import type { Field, HashValue } from '../../shard/values/hash-value.js';
import type { TransactionKeyspace } from '../../shard/values/keyspace.js';
import { cheapStepUnits } from '../../shard/values/work-meter.js';
import type { SlotCommand, SlotHandler } from '../definition/command.js';
import {
  parseIntegerArg,
  fitsInLong,
  parseLongArg,
  notFloatError,
  syntaxError,
  toUpperCase,
} from '../protocol/arguments.js';
import { CommandError } from '../protocol/errors.js';
import { array, bulk, bulkOrNil, integer, ok, type Reply } from '../protocol/reply.js';
import { arrayReply } from './support/array-replies.js';
import { createCommandBuilder } from './support/command-builder.js';
import { createElementScanHandler } from './support/element-scan.js';
import { LongDouble } from './support/long-double.js';
import { sampleElements } from './support/random-sample.js';
import type { NamedElement } from '../../shard/values/named-elements.js';
import { buildPagedReply, computeReplyBytesMin, type PagedRead } from './support/paged-reply.js';

const define = createCommandBuilder('hash');

/**
 * Returns the hash at a key, or an empty hash if the key is missing. The key is not created, so
 * callers must not add fields.
 */
export function findHashOrEmpty(keyspace: TransactionKeyspace, key = noBytes): HashValue {
  return keyspace.find(key, 'hash') ?? newCollection('hash', keyspace.work);
}

/** Sets the field-value pairs of HSET or HMSET. Returns the number of fields that were added. */
async function setFields(
  name: string,
  [key = noBytes, ...fields]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<number> {
  if (fields.length % 2 === 1)
    throw new CommandError(`ERR wrong number of arguments for '${name}' command`);
  const hash = keyspace.getOrCreate(key, 'hash');
  hash.expect(fields, 0, 2);
  let added = 0;
  for (let index = 0; index < fields.length; index += 2)
    if (await hash.set(fields[index] ?? noBytes, fields[index + 1] ?? noBytes)) added++;
  keyspace.notify('hset', key);
  return added;
}

async function hsetnx(
  [key = noBytes, field = noBytes, value = noBytes]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const hash = keyspace.getOrCreate(key, 'hash');
  if ((await hash.get(field)) !== undefined) return integer(0);
  await hash.set(field, value);
  keyspace.notify('hset', key);
  return integer(1);
}

async function hdel(
  [key = noBytes, ...fields]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const hash = findHashOrEmpty(keyspace, key);
  hash.expect(fields);
  let removed = 0;
  for (const field of fields) if (await hash.delete(field)) removed++;
  if (removed > 0) keyspace.notify('hdel', key);
  return integer(removed);
}

async function hincrby(
  [key = noBytes, field = noBytes, increment]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const added = parseLongArg(increment);
  const hash = keyspace.getOrCreate(key, 'hash');
  const old = (await hash.get(field)) ?? Buffer.from('0');
  const sum = parseLongArg(old, 'ERR hash value is not an integer') + added;
  if (!fitsInLong(sum)) throw new CommandError('ERR increment or decrement would overflow');
  await hash.set(field, Buffer.from(String(sum)), 'keep');
  keyspace.notify('hincrby', key);
  return integer(sum);
}

async function hincrbyfloat(
  [key = noBytes, field = noBytes, increment]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const added = LongDouble.parse(String(increment));
  if (added === undefined) throw new CommandError(notFloatError);
  if (!added.isFinite) throw new CommandError('ERR value is NaN or Infinity');
  const hash = keyspace.getOrCreate(key, 'hash');
  const old = LongDouble.parse(String((await hash.get(field)) ?? 0));
  if (old === undefined) throw new CommandError('ERR hash value is not a float');
  const sum = old.plus(added);
  if (sum === undefined) throw new CommandError('ERR increment would produce NaN or Infinity');
  const value = Buffer.from(String(sum));
  await hash.set(field, value, 'keep');
  keyspace.notify('hincrbyfloat', key);
  return bulk(value);
}

async function hmget(
  [key, ...fields]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const hash = findHashOrEmpty(keyspace, key);
  hash.expect(fields);
  const values: Reply[] = [];
  for (const field of fields) values.push(bulkOrNil(await hash.get(field)));
  return array(values);
}

const toFieldReplies = ([name, value]: Field): readonly [Reply, Reply] => [bulk(name), bulk(value)];

async function hrandfield(
  [key, arg, ...options]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const { random } = keyspace;
  if (arg === undefined)
    return bulkOrNil((await findHashOrEmpty(keyspace, key).pickRandom(random()))?.[0]);
  const count = parseIntegerArg(arg);
  const withValues = toUpperCase(options[0]) === 'WITHVALUES';
  if (options.length > (withValues ? 1 : 0)) throw new CommandError(syntaxError);
  const hash = findHashOrEmpty(keyspace, key);
  const { size, visibleBytes: byteLength } = hash;
  const source = {
    size,
    byteLength,
    getName: ([name]: Field) => name,
    pickElement: (randomValue: number) => hash.pickRandom(randomValue),
    listAll: () => hash.entries(),
  };
  const fields = await sampleElements(source, count, keyspace);
  return withValues
    ? { kind: 'pairs', entries: await keyspace.work.map(fields, toFieldReplies, cheapStepUnits) }
    : arrayReply(keyspace.work, fields, ([name]) => bulk(name));
}

const hget: SlotHandler = async ([key, field = noBytes], keyspace) =>
  bulkOrNil(await findHashOrEmpty(keyspace, key).get(field));

const hexists: SlotHandler = async ([key, field = noBytes], keyspace) =>
  integer((await findHashOrEmpty(keyspace, key).get(field)) === undefined ? 0 : 1);

const hstrlen: SlotHandler = async ([key, field = noBytes], keyspace) =>
  integer((await findHashOrEmpty(keyspace, key).get(field))?.byteLength ?? 0);

const hlen: SlotHandler = ([key], keyspace) => integer(findHashOrEmpty(keyspace, key).size);

/** Creates the handler of a command that reads all fields. */
function createReadAllHandler(toReply: PagedRead<NamedElement>['toReply']): SlotHandler {
  return ([key], keyspace, _job, version) => {
    const hash = findHashOrEmpty(keyspace, key);
    return buildPagedReply(keyspace.work, version, {
      stored: hash.stored,
      pages: hash.iterateElements('contents'),
      toReply,
      bytesMin: computeReplyBytesMin(hash),
    });
  };
}

/**
 * A page from another node is one buffer. HKEYS copies the names out of it, because they would
 * otherwise keep the values in memory, for which the job is not charged.
 */
const hkeys = createReadAllHandler((page) =>
  array(page.map(({ name }) => bulk(Buffer.from(name)))),
);
const hvals = createReadAllHandler((page) => array(page.map(({ content }) => bulk(content))));
const hgetall = createReadAllHandler((page) => ({
  kind: 'map',
  entries: page.map(({ name, content }) => [bulk(name), bulk(content)]),
}));

const hscan = createElementScanHandler('hash', ({ content }) => content);

const hset: SlotHandler = async (args, keyspace) =>
  integer(await setFields('hset', args, keyspace));

const hmset: SlotHandler = async (args, keyspace) => {
  await setFields('hmset', args, keyspace);
  return ok;
};

export const hashCommands: readonly SlotCommand[] = [
  define.read('hget', 3, hget),
  define.read('hmget', -3, hmget, { isBulk: true }),
  define.read('hexists', 3, hexists),
  define.read('hstrlen', 3, hstrlen),
  define.read('hlen', 2, hlen),
  define.read('hkeys', 2, hkeys),
  define.read('hvals', 2, hvals),
  define.read('hgetall', 2, hgetall),
  define.read('hrandfield', -2, hrandfield),
  define.read('hscan', -3, hscan),
  define.write('hset', -4, hset, { permission: 'write', isBulk: true }),
  define.write('hmset', -4, hmset, { permission: 'write', isBulk: true }),
  define.write('hsetnx', 4, hsetnx),
  define.write('hdel', -3, hdel, { permission: 'write', needsDiskSpace: false, isBulk: true }),
  define.write('hincrby', 4, hincrby),
  define.write('hincrbyfloat', 4, hincrbyfloat),
];
