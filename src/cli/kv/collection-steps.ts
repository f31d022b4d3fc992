/**
 * Builds the Redis commands that replace a collection of any size atomically. Elements are appended
 * in steps to a temporary key, which is then renamed to the real key, so readers see the old value
 * until the new one is complete. The commands of a step run in one transaction, which is safe to
 * retry.
 */
import { randomBytes, randomUUID } from 'node:crypto';
import { defaultLimits } from '../../config/limits.js';
import type { Element, ValueType } from '../../rdb/format.js';
import { addToGroup, sumBy } from '../../runtime/collections.js';
import { slotOf } from '../../slots/slot.js';
import { decodeRows, type CollectionType, type DumpItem } from '../../backup/values/dump-item.js';

export type Argv = readonly [name: string, ...words: (string | Buffer)[]];
export type Expiry = Pick<DumpItem, 'expiresAtMs' | 'ttlMs'>;

const addElementCommands: Readonly<Record<CollectionType, string>> = {
  list: 'RPUSH',
  hash: 'HSET',
  set: 'SADD',
  zset: 'ZADD',
  stream: 'XRESTORE',
};

/**
 * A hash is deleted when its last field expires. This extra field, which never expires, prevents that
 * while a large hash is being written to its temporary key.
 */
const placeholderField = randomUUID();

/** The time to live of the temporary key, so that an interrupted copy leaves nothing behind. */
export const temporaryKeyTtlMs = 10 * 60_000;
export const temporaryKeyExpiredMessage = `the temporary copy expired after ${temporaryKeyTtlMs / 60_000} minutes without progress: start again`;
/** A rename fails with this message if a pin separates a key from its temporary copy. */
export const otherSlotMessage = 'the keys lie in more than one slot';

/**
 * The first page is short, because the element size is still unknown: an element may have 4 MiB.
 */
export const firstPageLength = 3;
const pageLengthMax = 1000;
const targetPageBytes = 2 ** 20;

/** Estimates how many elements to read next, from the average element size of the previous page. */
export function estimateNextPageLength(page: readonly Pick<Buffer, 'byteLength'>[]): number {
  const average = sumByteLengths(page) / page.length || 1;
  return Math.min(pageLengthMax, Math.max(1, Math.floor(targetPageBytes / average)));
}

/**
 * The maximum number of bytes that one command appends to a collection, unless a single pair of
 * arguments is larger.
 */
export const appendBytesMax = 2 ** 20;
/**
 * The maximum number of arguments that one command appends to a collection. It is even, because
 * hashes and sorted sets take pairs.
 */
export const appendArgsMax = 4000;

/**
 * The maximum number of stream rows in one transaction. It is low because each row becomes a command
 * that repeats the key, which may have 4 KiB.
 */
const appendRowsMax = 250;

/** A group of elements that is small enough to be written in one transaction. */
export type Batch = readonly Element[];

export async function* groupIntoBatches(
  type: ValueType,
  elements: Iterable<Element> | AsyncIterable<Element>,
): AsyncGenerator<Batch, undefined> {
  const lengthMax = type === 'stream' ? appendRowsMax : appendArgsMax / 2;
  let [batch, bytes]: [Element[], number] = [[], 0];
  for await (const element of elements) {
    const size = sumByteLengths(element);
    if (batch.length === lengthMax || (batch.length > 0 && bytes + size > appendBytesMax)) {
      yield batch;
      [batch, bytes] = [[], 0];
    }
    batch.push(element);
    bytes += size;
  }
  if (batch.length > 0) yield batch;
}

export function sumByteLengths(strings: readonly Pick<Buffer, 'byteLength'>[]): number {
  return sumBy(strings, ({ byteLength }) => byteLength);
}

/** Caches, by slot, the lowest number `n` for which the hash tag `{n}` maps to that slot. */
const knownTags = new Map<number, number>();

/** The room for the end of a temporary key's name, which is `{n}quorate-copy-` and 16 random digits. */
const suffixBytesMax = 40;
const suffixPattern = /\{\d+\}quorate-copy-[0-9a-f]{16}$/;

/**
 * A key that has refused a write can vanish before it is compared, and is then written again. After
 * this many writes, another client evidently keeps creating it, and it counts as a conflict.
 */
export const writeAttemptsMax = 4;

/**
 * Returns a new name for a temporary copy of a key. It is random, so that it is neither a user's key
 * nor the copy of a concurrent load. RENAME needs both keys in the same slot, so the name has a hash
 * tag that maps to the key's hash slot. It also starts with the key, or with as much of it as fits,
 * because a prefix selects the key's database, its permissions and its pin.
 */
export function createTemporaryKey(key: Uint8Array): Buffer {
  const slot = slotOf(key);
  // A key above the default limit shows that the cluster's limit is at least that high.
  const stem = key.subarray(0, Math.max(defaultLimits.keyBytesMax, key.length) - suffixBytesMax);
  const token = randomBytes(8).toString('hex');
  const hasBrace = stem.includes('{'.charCodeAt(0));
  // If the stem has a complete hash tag, the first candidate matches. Otherwise about 16,384
  // candidates are tried on average.
  for (let number = hasBrace ? 0 : (knownTags.get(slot) ?? 0); ; number++) {
    const name = Buffer.concat([stem, Buffer.from(`{${number}}quorate-copy-${token}`)]);
    const nameSlot = slotOf(name);
    if (!hasBrace && !knownTags.has(nameSlot)) knownTags.set(nameSlot, number);
    if (nameSlot === slot) return name;
  }
}

export function isTemporaryKey(key: Buffer): boolean {
  return suffixPattern.test(key.toString('latin1', Math.max(0, key.length - suffixBytesMax)));
}

/** Returns whether a row of a stream describes a consumer and includes its active time. */
const hasActiveTime = (row: Element): boolean => row.length === 5 && String(row[0]) === 'CONSUMER';

/** Removes the active times of consumers from a stream's rows, because Quorate 0.3 rejects them. */
export function removeActiveTimes(rows: Batch): Batch {
  return rows.map((row) => (hasActiveTime(row) ? row.slice(0, -1) : row));
}

/** Builds the commands that add elements to a collection. */
export function buildAddCommands(
  key: Buffer,
  type: CollectionType,
  elements: readonly Element[],
): readonly Argv[] {
  const add = addElementCommands[type];
  if (type === 'stream') return elements.map((row) => [add, key, ...row]);
  // A member of a sorted set comes before its score, but ZADD takes the score first.
  const args = elements.flatMap((each) => (type === 'zset' ? each.toReversed() : each.slice(0, 2)));
  return [[add, key, ...args], ...buildFieldExpiryCommands(key, elements)];
}

/** Builds one HPEXPIREAT for each time at which some of the fields expire. */
function buildFieldExpiryCommands(key: Buffer, fields: readonly Element[]): readonly Argv[] {
  const namesByTime = new Map<string, Buffer[]>();
  for (const [name, , time] of fields) {
    if (name === undefined || time === undefined) continue;
    addToGroup(namesByTime, String(time), name);
  }
  return Array.from(namesByTime, ([time, names]): Argv => [
    'HPEXPIREAT',
    key,
    time,
    'FIELDS',
    String(names.length),
    ...names,
  ]);
}

/** Splits the flat reply of a command such as HSCAN, or the flat rows of a stream, into elements. */
export function splitIntoElements(type: CollectionType, strings: readonly Buffer[]): Element[] {
  if (type === 'stream') return [...decodeRows(strings)];
  const width = type === 'hash' || type === 'zset' ? 2 : 1;
  return Array.from({ length: Math.ceil(strings.length / width) }, (_, index) =>
    strings.slice(index * width, (index + 1) * width),
  );
}

/**
 * Builds the commands that append elements to the temporary key.
 * `offset` counts the elements appended so far. If `offset` is not 0, the first command is
 * EXISTS, and a reply of 0 means that the temporary key has expired.
 */
export function buildAppendCommands(
  temporaryKey: Buffer,
  type: CollectionType,
  elements: readonly Element[],
  offset: number,
): readonly Argv[] {
  const isFirst = offset === 0;
  return [
    [isFirst ? 'DEL' : 'EXISTS', temporaryKey],
    // LTRIM discards the list elements that an earlier attempt of this step has appended.
    ...(type === 'list' && !isFirst
      ? [['LTRIM', temporaryKey, '0', String(offset - 1)] as const]
      : []),
    ...(type === 'hash' && isFirst ? [['HSET', temporaryKey, placeholderField, ''] as const] : []),
    ...buildAddCommands(temporaryKey, type, elements),
    ['PEXPIRE', temporaryKey, String(temporaryKeyTtlMs)],
  ];
}

/**
 * Builds the commands that set the expiry and rename the temporary key to the real one,
 * which is the last command but one. It fails if the value has expired, or if an earlier attempt
 * already succeeded. A temporary key that stays gets its own TTL back.
 */
export function buildRenameCommands(
  key: Buffer,
  temporaryKey: Buffer,
  type: CollectionType,
  expiry: Expiry,
  replaces: boolean,
): readonly Argv[] {
  return [
    ...buildCleanupCommands(temporaryKey, type),
    buildExpiryCommand(temporaryKey, expiry),
    [replaces ? 'RENAME' : 'RENAMENX', temporaryKey, key],
    buildExpiryCommand(temporaryKey, { ttlMs: temporaryKeyTtlMs }),
  ];
}

function buildExpiryCommand(key: Buffer, { expiresAtMs = 0, ttlMs = 0 }: Expiry): Argv {
  if (expiresAtMs > 0) return ['PEXPIREAT', key, String(expiresAtMs)];
  return ttlMs > 0 ? ['PEXPIRE', key, String(ttlMs)] : ['PERSIST', key];
}

/** Builds the commands that remove what `buildAppendCommands` has added besides the elements. */
export function buildCleanupCommands(key: Buffer, type: CollectionType): readonly Argv[] {
  return type === 'hash' ? [['HDEL', key, placeholderField]] : [];
}
