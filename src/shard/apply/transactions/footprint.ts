/**
 * A lock's *footprint* is the set of keys that its round has read or written. Reads of other keys
 * pass the lock (T2). Keys that were only read belong to it, because nobody may see them expire.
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

export class Footprint {
  private hashes: ReadonlySet<number> | undefined;
  private readonly listHashes: () => readonly number[];

  /** `listHashes` is called at the first lookup, because no read meets most locks. */
  constructor(listHashes: () => readonly number[]) {
    this.listHashes = listHashes;
  }

  static ofParts(parts: readonly Part[]): Footprint {
    return new Footprint(() => {
      const hashes = listWrittenKeys(parts).map(hashFootprintKey);
      for (const { readSet } of parts)
        for (const { key } of readSet) hashes.push(hashFootprintKey(key));
      return hashes;
    });
  }

  has(key: Uint8Array): boolean {
    this.hashes ??= new Set(this.listHashes());
    return this.hashes.has(hashFootprintKey(key));
  }
}
