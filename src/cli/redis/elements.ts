/** Reads the elements of a value with Redis commands, and groups elements into the batches that are written. */
import { decodeRows, type CollectionType } from '../../backup/dump-item.js';
import { noBytes } from '../../bytes.js';
import { messageOf } from '../../errors.js';
import { toBytes, type Element, type ValueType } from '../../rdb/format.js';
import {
  appendArgsMax,
  appendBytesMax,
  appendRowsMax,
  estimateNextPageLength,
  firstPageLength,
  splitIntoElements,
  sumByteLengths,
} from '../kv/collection-steps.js';
import { readStreamPages, type ExecuteCommand } from '../kv/stream-pages.js';

/** As many elements as one transaction writes. */
export type Batch = readonly Element[];

/** A value whose first batch is in memory. Most values have no other. */
export interface RedisValue {
  readonly type: ValueType;
  /** The expiry in Unix milliseconds, or 0 if the key never expires. */
  readonly expiresAtMs: number;
  readonly firstBatch: Batch;
  /** The remaining batches of a large collection, which can be read only once. */
  readonly laterBatches: AsyncIterable<Batch> | undefined;
}

/** Reads the first batch of a value. Resolves to undefined if the value has expired or has no elements. */
export async function beginValue(
  type: ValueType,
  expiresAtMs: number,
  elements: AsyncIterable<Element>,
): Promise<RedisValue | undefined> {
  if (hasExpired(expiresAtMs)) return undefined;
  const batches = groupIntoBatches(type, elements);
  const { value: firstBatch } = await batches.next();
  if (firstBatch === undefined) return undefined;
  const { value: second } = await batches.next();
  return { type, expiresAtMs, firstBatch, laterBatches: second && prepend(second, batches) };
}

export function listBatches({ firstBatch, laterBatches }: RedisValue): AsyncGenerator<Batch> {
  return prepend(firstBatch, laterBatches);
}

async function* prepend(first: Batch, others?: AsyncIterable<Batch>): AsyncGenerator<Batch> {
  yield first;
  if (others !== undefined) yield* others;
}

export const hasExpired = (timeMs: number): boolean => timeMs !== 0 && timeMs <= Date.now();
export const getFieldExpiry = (field: Element): number => Number(field[2] ?? 0);
export const measureBatch = (batch: Batch): number =>
  batch.reduce((sum, element) => sum + sumByteLengths(element), 0);

async function* groupIntoBatches(
  type: ValueType,
  elements: AsyncIterable<Element>,
): AsyncGenerator<Batch, undefined> {
  const lengthMax = type === 'stream' ? appendRowsMax : appendArgsMax / 2;
  let [batch, bytes]: [Element[], number] = [[], 0];
  for await (const element of elements) {
    if (type === 'hash' && hasExpired(getFieldExpiry(element))) continue;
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

/** What `readElements` must know about a server. */
export interface ElementServer {
  readonly execute: ExecuteCommand;
  readonly hasFieldExpiry: boolean;
  /** The prefix of the names HSCAN, SSCAN and ZSCAN, and the cursor with which a scan starts and ends. */
  readonly scan: { readonly prefix: string; readonly end: string };
}

const scanCommands = { hash: 'HSCAN', set: 'SSCAN', zset: 'ZSCAN' } as const;

/**
 * Reads a value. Returns the number of pages that a list, hash, set or sorted set took, because elements
 * may be repeated or missed if it changes between them.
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
    for await (const page of readStreamPages(server.execute, key)) yield* decodeRows(page);
  else
    for await (const page of readPages(server, key, type, firstLength)) {
      pageCount++;
      yield* await toElements(server, key, type, page);
    }
  return pageCount;
}

async function* readPages(
  { execute, scan }: ElementServer,
  key: Buffer,
  type: 'list' | keyof typeof scanCommands,
  firstLength: number,
): AsyncGenerator<readonly Buffer[]> {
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
    yield page;
    isLast = type === 'list' ? page.length < length : next.equals(toBytes(scan.end));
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
  for (let from = 0; from < elements.length; from += appendArgsMax) {
    const part = elements.slice(from, from + appendArgsMax);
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
