/** The items of a logical dump, which both `quorate kv dump` and `quorate backup cat` produce. */

import type { CollectionType } from '../shard/values/collection-type.js';

export type { CollectionType };

/** Identifies one of the consecutive items that together hold a large collection. */
export interface CollectionPart {
  readonly type: CollectionType;
  /** Parts are numbered from 1. */
  readonly number: number;
  readonly isLast: boolean;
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
