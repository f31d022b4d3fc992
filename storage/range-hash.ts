/**
 * The state hash that replicas compare: the SHA-256 of key length u32, value length u32, key and value of
 * every pair. Keys lack their replica prefix. Nodes of different releases must compute the same hash.
 */
import { createHash } from 'node:crypto';
import type { EngineScan, KeyRange, ScanTask } from './engine.js';
import { getNextKey, replicaPrefixBytes } from './keys.js';
import { packedChunkBytes } from './packed-chunk.js';

export interface RangeHash {
  /** The hash, in hexadecimal. */
  readonly hash: string;
  readonly pairs: number;
}

type HashStep =
  | { readonly kind: 'progress'; readonly bytes: number }
  | { readonly kind: 'done'; readonly result: RangeHash };

/** Each step costs the event loop a message, so the steps of a long hash grow up to this size. */
const stepBytesMax = 4 * packedChunkBytes;

/** Each step hashes at least one more chunk of the range. */
export const hashNextChunk: ScanTask<KeyRange, HashStep> = {
  module: import.meta.url,
  name: 'hashNextChunk',
  start: (reader) => {
    const hash = createHash('sha256');
    const lengths = Buffer.allocUnsafe(8);
    let [pairs, hashedBytes] = [0, 0];
    let nextKey: Uint8Array | undefined;
    return ({ start, end }) => {
      const stepBytes = Math.max(packedChunkBytes, Math.min(hashedBytes / 8, stepBytesMax));
      let bytes = 0;
      for (const { key, value } of reader.read({ start: nextKey ?? start, end })) {
        lengths.writeUInt32BE(key.length - replicaPrefixBytes, 0);
        lengths.writeUInt32BE(value.length, 4);
        hash.update(lengths).update(key.subarray(replicaPrefixBytes)).update(value);
        pairs++;
        bytes += key.length + value.length;
        if (bytes < stepBytes) continue;
        hashedBytes += bytes;
        nextKey = getNextKey(key);
        return { kind: 'progress', bytes };
      }
      return { kind: 'done', result: { hash: hash.digest('hex'), pairs } };
    };
  },
};

/**
 * Hashes `range` in a scan, and closes the scan. `afterStep` is awaited with the bytes of each step but the
 * last, so that the caller can wait or abort.
 */
export async function hashScan(
  scan: EngineScan,
  range: KeyRange,
  afterStep?: (bytes: number) => Promise<void>,
): Promise<RangeHash> {
  try {
    for (;;) {
      const step = await scan.run(hashNextChunk, range);
      if (step.kind === 'done') return step.result;
      await afterStep?.(step.bytes);
    }
  } finally {
    await scan.close();
  }
}
