/**
 * Compares the contents of two keys of one server, page by page. Lists and streams are compared in order.
 * The order of a hash, set or sorted set depends on its history, so those are compared by a multiset
 * hash: the sum of the digests of their elements.
 */
import { createHash } from 'node:crypto';
import { encodeBulkStrings, type CollectionType } from '../../backup/values/dump-item.js';
import { mayHaveExpired } from '../redis/expiry.js';
import { isCollectionType } from './collection-parts.js';
import { getFieldExpiry, readElements, type ElementServer } from './element-reader.js';
import { areRowsEqual } from './stream-pages.js';

/**
 * Compares a key with its temporary copy, apart from their expiries. The result is `vanished` if the key
 * is deleted before the end. It may be wrong if the key is written meanwhile.
 */
export async function compareContents(
  server: ElementServer,
  key: Buffer,
  copy: Buffer,
): Promise<'equal' | 'different' | 'vanished'> {
  if (await haveSameContents(server, key, copy)) return 'equal';
  return String(await server.execute(['TYPE', key])) === 'none' ? 'vanished' : 'different';
}

async function haveSameContents(
  server: ElementServer,
  one: Buffer,
  other: Buffer,
): Promise<boolean> {
  const [type = '', otherType] = await Promise.all(
    [one, other].map(async (key) => String(await server.execute(['TYPE', key]))),
  );
  if (type !== otherType) return false;
  if (type === 'string' || type === 'list' || type === 'stream')
    return haveSameSequence(server, one, other, type);
  // Either both keys have expired, or both are leases, which no line can describe.
  if (!isCollectionType(type)) return type === 'none';
  const sums = new Map<number, bigint>();
  await Promise.all([
    addDigests(server, one, type, sums, 1n),
    addDigests(server, other, type, sums, -1n),
  ]);
  // A field that has expired meanwhile may have been read from only one of the keys.
  const lasting = [...sums].filter(([expiresAtMs]) => !mayHaveExpired(expiresAtMs));
  return lasting.reduce((total, [, sum]) => total + sum, 0n) === 0n;
}

async function haveSameSequence(
  server: ElementServer,
  one: Buffer,
  other: Buffer,
  type: 'string' | 'list' | 'stream',
): Promise<boolean> {
  const others = readElements(server, other, type);
  for await (const element of readElements(server, one, type)) {
    const next = await others.next();
    if (next.done === true) return false;
    const isSame =
      type === 'stream'
        ? areRowsEqual(element, next.value, false)
        : element.every((bytes, at) => next.value[at]?.equals(bytes));
    if (!isSame) return false;
  }
  return (await others.next()).done === true;
}

/** Adds the digest of each element, times `sign`, to the sum of the second in which it expires, or to that of 0. */
async function addDigests(
  server: ElementServer,
  key: Buffer,
  type: CollectionType,
  sums: Map<number, bigint>,
  sign: bigint,
): Promise<void> {
  for await (const element of readElements(server, key, type)) {
    const digest = createHash('sha256')
      .update(encodeBulkStrings(element.slice(0, 2)))
      .digest('hex');
    const second = Math.floor(getFieldExpiry(element) / 1000) * 1000;
    sums.set(second, (sums.get(second) ?? 0n) + sign * BigInt(`0x${digest}`));
  }
}
