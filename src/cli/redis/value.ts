/**
 * Represents a Redis value as batches of elements, so that imports and exports need not hold all of it
 * in memory.
 */
import type { Element, ValueType } from '../../rdb/format.js';
import { groupIntoBatches, sumByteLengths, type Batch } from '../kv/collection-steps.js';
import { getFieldExpiry } from '../kv/element-reader.js';
import { clampFieldExpiry, clampKeyExpiry, mayHaveExpired } from './expiry.js';

/** A value whose first batch of elements is in memory. Most values fit into that one batch. */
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
  const batches = groupIntoBatches(type, type === 'hash' ? omitExpiredFields(elements) : elements);
  const { value: firstBatch } = await batches.next();
  if (firstBatch === undefined) return undefined;
  const { value: second } = await batches.next();
  const laterBatches = second && prepend(second, batches);
  return { type, expiresAtMs: clampKeyExpiry(expiresAtMs), firstBatch, laterBatches };
}

/**
 * Returns true if a value may have expired on one of the servers, by itself or with its last field. A
 * difference then means nothing.
 */
export function mayHaveVanished(value: RedisValue, toleranceMs = 0): boolean {
  if (mayHaveExpired(value.expiresAtMs, toleranceMs)) return true;
  if (value.type !== 'hash' || value.laterBatches !== undefined) return false;
  return value.firstBatch.every((field) => mayHaveExpired(getFieldExpiry(field)));
}

export function listBatches({ firstBatch, laterBatches }: RedisValue): AsyncGenerator<Batch> {
  return prepend(firstBatch, laterBatches);
}

async function* prepend(first: Batch, others?: AsyncIterable<Batch>): AsyncGenerator<Batch> {
  yield first;
  if (others !== undefined) yield* others;
}

export const hasExpired = (timeMs: number): boolean => timeMs !== 0 && timeMs <= Date.now();
export const measureBatch = (batch: Batch): number =>
  batch.reduce((sum, element) => sum + sumByteLengths(element), 0);

async function* omitExpiredFields(fields: AsyncIterable<Element>): AsyncGenerator<Element> {
  for await (const field of fields)
    if (!hasExpired(getFieldExpiry(field))) yield clampFieldExpiry(field);
}
