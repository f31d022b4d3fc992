/**
 * A lock's *footprint* is the set of keys that its round has read or written. Reads of other keys
 * pass the lock. Keys that were only read belong to it, because nobody may see them expire.
 *
 * It holds hashes, so that the footprint of the largest job fits in one log entry. A collision
 * merely makes a read wait.
 */
import { crc32 } from 'node:zlib';
import { listWrittenKeys, type Part } from './part.js';

/** The hash is part of the log format. It has 30 bits, so that V8 stores it without an allocation. */
export function hashFootprintKey(key: Uint8Array): number {
  return crc32(key) >>> 2;
}

type FootprintSource = { readonly parts: readonly Part[] } | { readonly hashes: readonly number[] };

function listHashes(source: FootprintSource): readonly number[] {
  if ('hashes' in source) return source.hashes;
  const hashes = listWrittenKeys(source.parts).map(hashFootprintKey);
  for (const { readSet } of source.parts)
    for (const { key } of readSet) hashes.push(hashFootprintKey(key));
  return hashes;
}

export class Footprint {
  /**
   * The hashes of the footprint's keys. The set is built at the first lookup, because most locks
   * end before any read checks them.
   */
  private hashes: ReadonlySet<number> | undefined;
  private readonly source: FootprintSource;

  constructor(source: FootprintSource) {
    this.source = source;
  }

  has(key: Uint8Array): boolean {
    this.hashes ??= new Set(listHashes(this.source));
    return this.hashes.has(hashFootprintKey(key));
  }
}
