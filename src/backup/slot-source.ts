/**
 * The input of the backup writer: a cut of the cluster, with one source of records for each slot.
 */

/** The metadata of a hash slot (0 to 16383) or a pin (16384 and up) at the time of the backup. */
export interface SlotMetadata {
  readonly slot: number;
  /** The pinned key or prefix. Absent for a hash slot. */
  readonly pin?: { readonly key: Uint8Array; readonly isPrefix: boolean };
  readonly epoch: number;
  /** The highest change number that the slot has issued. */
  readonly change: number;
  /**
   * The checksum that the shard maintains for the slot. Unlike the backup's checksum, it covers
   * session records.
   */
  readonly shardSum: number;
  readonly logTimeMs: number;
}

export interface SlotSource {
  readonly metadata: SlotMetadata;
  /**
   * Yields the slot's records in engine order, without session records. Each chunk holds whole
   * records in the encoding of src/shard/migration/migration-step.ts.
   */
  readChunks(): AsyncIterable<Uint8Array>;
  /** Declares that the slot's records will not be read, so that they are not prefetched. */
  skip?(): void;
}

/** A cut of the cluster: one open engine snapshot for each shard. */
export interface Cut {
  readonly clusterId: string;
  readonly takenMs: number;
  /**
   * False with `--per-shard`, where the snapshots of different shards may be from different points
   * in time.
   */
  readonly isConsistent: boolean;
  /** The longest time for which the write barrier paused a shard. */
  readonly heldMs: number;
  readonly sources: readonly SlotSource[];
  close(): Promise<void>;
}
