/** Reads the elements of a value with Redis commands, from Quorate or from another server. */
import { decodeRows, type CollectionType } from '../../backup/values/dump-item.js';
import { noBytes } from '../../runtime/bytes.js';
import { splitIntoChunks } from '../../runtime/collections.js';
import { messageOf } from '../../runtime/errors.js';
import { toBytes, type Element, type ValueType } from '../../rdb/format.js';
import {
  appendArgsMax,
  estimateNextPageLength,
  firstPageLength,
  splitIntoElements,
  type Batch,
} from './collection-steps.js';
import { readStreamPages, type StreamServer } from './stream-pages.js';

/** What `readElements` must know about a server. */
export interface ElementServer extends StreamServer {
  readonly hasFieldExpiry: boolean;
  /**
   * The server's scan syntax. `prefix` precedes the command names HSCAN, SSCAN and ZSCAN (LedisDB has
   * XHSCAN), and `end` is the cursor with which a scan starts and ends.
   */
  readonly scan: { readonly prefix: string; readonly end: string };
}

const scanCommands = { hash: 'HSCAN', set: 'SSCAN', zset: 'ZSCAN' } as const;

/**
 * Yields the elements of a value. For a list, hash, set or sorted set, it returns the number of pages
 * read. With more than one page, a concurrent write may have caused repeated or missed elements.
 */
export async function* readElements(
  server: ElementServer,
  key: Buffer,
  type: ValueType,
  firstLength = firstPageLength,
): AsyncGenerator<Element, number> {
  let pageCount = 0;
  if (type === 'string') {
    const value = await server.execute(['GET', key]);
    if (Buffer.isBuffer(value)) yield [value];
  } else if (type === 'stream')
    for await (const page of readStreamPages(server, key)) yield* decodeRows(page);
  else
    for await (const { elements } of readPages(server, key, type, firstLength)) {
      pageCount++;
      yield* elements;
    }
  return pageCount;
}

export async function* readPages(
  server: ElementServer,
  key: Buffer,
  type: 'list' | keyof typeof scanCommands,
  firstLength = firstPageLength,
): AsyncGenerator<{ readonly elements: Batch; readonly isLast: boolean }> {
  const { execute, scan } = server;
  let [cursor, index, length] = [toBytes(scan.end), 0, firstLength];
  for (let isLast = false; !isLast;) {
    const reply = await execute(
      type === 'list'
        ? ['LRANGE', key, String(index), String(index + length - 1)]
        : [scan.prefix + scanCommands[type], key, cursor, 'COUNT', String(length)],
    ).catch((error: unknown) => {
      if (length === 1 || !isOverLimit(error)) throw error;
    });
    if (reply === undefined) {
      // The page length was estimated from the previous page, whose elements were much smaller.
      length = Math.ceil(length / 32);
      continue;
    }
    const [next, found] = (type === 'list' ? [cursor, reply] : reply) as [Buffer, Buffer[] | null];
    const page = found ?? [];
    isLast = type === 'list' ? page.length < length : next.equals(toBytes(scan.end));
    yield { elements: await toElements(server, key, type, page), isLast };
    [cursor, index, length] = [next, index + page.length, estimateNextPageLength(page)];
  }
}

/** Returns true if Quorate has refused a read because of the size of its reply. */
function isOverLimit(error: unknown): boolean {
  return (
    (error as { code?: string }).code === 'KV_TOO_LARGE' || /limit|more than/.test(messageOf(error))
  );
}

/** Converts the flat reply of a command such as HGETALL to elements, and reads the expiries of fields. */
export async function toElements(
  { execute, hasFieldExpiry }: ElementServer,
  key: Buffer,
  type: CollectionType,
  strings: readonly Buffer[],
): Promise<Batch> {
  const elements = splitIntoElements(type, strings);
  if (type !== 'hash' || !hasFieldExpiry) return elements;
  const fields: Element[] = [];
  for (const part of splitIntoChunks(elements, appendArgsMax)) {
    const names = listNames(part);
    const times = await execute(['HPEXPIRETIME', key, 'FIELDS', String(names.length), ...names]);
    for (const [at, field] of part.entries()) {
      // The time is -1 if the field never expires, and -2 if it has vanished since it was read.
      const timeMs = Number((times as readonly number[])[at] ?? -2);
      if (timeMs !== -2) fields.push(timeMs < 0 ? field : [...field, toBytes(timeMs)]);
    }
  }
  return fields;
}

export const listNames = (batch: Batch): Buffer[] => batch.map(([name = noBytes]) => name);
export const getFieldExpiry = (field: Element): number => Number(field[2] ?? 0);
