/**
 * A lease checkpoint records how much of a lease's TTL was left, for later leaders and later owners of
 * its slot. Log entries, migration steps and stored records share this encoding.
 *
 *   checkpoint = key (length u32, bytes), renewal u64, generation u64, remaining ms u32
 */
import type { ByteReader, ByteWriter } from '../../runtime/bytes.js';

export interface LeaseCheckpoint {
  readonly key: Uint8Array;
  /** The revision of the lease's latest grant or renewal. The checkpoint is valid only while that stays the same. */
  readonly renewal: number;
  /** The generation of the shard. A forced recovery can lose renewals, so it changes the generation, which invalidates all checkpoints. */
  readonly generation: number;
  readonly remainingMs: number;
}

/** Returns the encoded size of the checkpoint of a lease. */
export function measureCheckpoint({ key }: Pick<LeaseCheckpoint, 'key'>): number {
  return key.length + 24;
}

export function encodeCheckpoint(writer: ByteWriter, checkpoint: LeaseCheckpoint): void {
  writer.lengthPrefixed(checkpoint.key);
  writer.u64(checkpoint.renewal);
  writer.u64(checkpoint.generation);
  writer.u32(checkpoint.remainingMs);
}

export function decodeCheckpoint(reader: ByteReader): LeaseCheckpoint {
  return {
    key: reader.lengthPrefixed(),
    renewal: reader.u64(),
    generation: reader.u64(),
    remainingMs: reader.u32(),
  };
}
