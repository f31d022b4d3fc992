/** The items of a logical dump, which both `quorate kv dump` and `quorate backup cat` produce. */

import { UsageError } from '../../runtime/command-errors.js';
import type { CollectionType } from '../../shard/values/collection-type.js';

export type { CollectionType };

/**
 * Log time counts as ahead of the wall clock only beyond this lead. A smaller one may be an ordinary
 * difference between the clocks of the cluster and of the machine that runs a command.
 */
export const clockToleranceMs = 2000;

/** Identifies one of the consecutive items that together hold a large collection. */
export interface CollectionPart {
  readonly type: CollectionType;
  /** Parts are numbered from 1. */
  readonly number: number;
  readonly isLast: boolean;
  /** The expiry of each hash field in this part, in Unix milliseconds or 0. Absent if none has one. */
  readonly fieldExpiriesMs?: readonly number[];
}

/** Attaches the fields' expiry times to a part of a hash, unless none of its fields expires. */
export function addFieldExpiries(
  part: CollectionPart,
  fieldExpiriesMs: readonly number[],
): CollectionPart {
  return fieldExpiriesMs.some((ms) => ms > 0) ? { ...part, fieldExpiriesMs } : part;
}

/** One line of a dump: a string, a small collection, or a part of a large collection. */
export interface DumpItem {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  /** The collection type; absent for a string. Unless `part` is set, `value` is then the reply of the DUMP command. */
  readonly type?: string;
  /** Present if `value` holds only some elements of a large collection, encoded as RESP bulk strings. */
  readonly part?: CollectionPart;
  /** The expiry in Unix milliseconds of cluster time. If it is absent or 0, the key never expires. */
  readonly expiresAtMs?: number;
  /** An alternative to `expiresAtMs`: the time to live, counted from when the item is loaded. */
  readonly ttlMs?: number;
}

/** Returns true if the item is the last or only line of its key. */
export function isLastItemOfKey({ part }: DumpItem): boolean {
  return part?.isLast !== false;
}

/** Encodes each buffer as a RESP bulk string, `$LENGTH\r\nBYTES\r\n`. */
export function encodeBulkStrings(strings: readonly Buffer[]): Buffer {
  return Buffer.concat(
    strings.flatMap((string) => [
      Buffer.from(`$${string.byteLength}\r\n`),
      string,
      Buffer.from('\r\n'),
    ]),
  );
}

/**
 * A stream in a dump or an import is a sequence of *rows*, each of which holds the arguments of one
 * XRESTORE command (src/resp/commands/stream/xrestore.ts). For example:
 *
 *   ENTRY 1-0 field value
 *   GROUP workers 1-0 1
 *   CONSUMER workers alice 1700000000000
 *   PENDING workers 1-0 alice 1 1700000000000
 *   HEAD 1-0 1 0-0
 *
 * Like the elements of other collections, rows travel as a flat list of strings, in which each row
 * follows its number of strings.
 */
type RowKind = 'ENTRY' | 'GROUP' | 'CONSUMER' | 'PENDING' | 'HEAD';
type Word = Buffer | string | number | bigint;

/**
 * Encodes a stream consumer with the `seen-time` and `active-time` of XINFO. The active time is omitted
 * if both are equal. It is -1 if the consumer has never received an entry.
 */
export function encodeConsumerRow(
  groupName: Buffer,
  { name, seenMs, activeMs }: Readonly<{ name: Buffer; seenMs: number; activeMs: number }>,
): Buffer[] {
  return encodeRow('CONSUMER', [
    groupName,
    name,
    seenMs,
    ...(activeMs === seenMs ? [] : [activeMs]),
  ]);
}

/** Returns the strings of one row, after their number. */
export function encodeRow(kind: RowKind, words: readonly Word[]): Buffer[] {
  return [words.length + 1, kind, ...words].map((word) =>
    Buffer.isBuffer(word) ? word : Buffer.from(String(word)),
  );
}

/** Splits strings into rows, without their numbers. Throws UsageError if a row is incomplete. */
export function* decodeRows(strings: readonly Buffer[]): Generator<readonly Buffer[]> {
  for (let at = 0; at < strings.length;) {
    const end = at + 1 + Number(strings[at]?.toString());
    if (!Number.isInteger(end) || end <= at + 1 || end > strings.length)
      throw new UsageError('the rows of a stream are damaged');
    yield strings.slice(at + 1, end);
    at = end;
  }
}
