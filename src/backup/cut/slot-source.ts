/**
 * The input of the backup writer: a snapshot of the whole cluster (a cut), with one source of
 * records for each slot.
 */

/**
 * The metadata of a slot at the time of the backup. Slots 0 to 16383 are hash slots, and higher
 * ones are pins (separate slots for hot keys).
 */
export interface SlotMetadata {
  readonly slot: number;
  /** The pinned key or prefix. Absent for a hash slot. */
  readonly pin?: { readonly key: Uint8Array; readonly isPrefix: boolean };
  /** The slot's ownership epoch, which rises whenever the slot moves to another shard. */
  readonly epoch: number;
  /** The highest change number that the slot has issued. Every write to the slot raises it. */
  readonly change: number;
  /**
   * The checksum that the shard maintains for the slot. Unlike the backup's own checksum, it also
   * covers the client session records, which are not backed up.
   */
  readonly shardSum: number;
  /** That checksum without the session records, if the shard has reported it. */
  readonly contentSum?: number;
  /** The shard's replicated clock at the time of the snapshot, in Unix milliseconds. */
  readonly logTimeMs: number;
}

export interface SlotSource {
  readonly metadata: SlotMetadata;
  /**
   * Yields the slot's records in storage engine order, without client session records. Each chunk
   * holds whole records in the encoding of src/shard/migration/migration-step.ts.
   */
  readChunks(): AsyncIterable<Uint8Array>;
  /** Declares that the slot's records will not be read, so that they are not prefetched. */
  skip?(): void;
  /** Declares that they will be read again, so that they are prefetched again. Call it in ascending slot order. */
  rewind?(): void;
}

/** A snapshot of the whole cluster, made of one open storage engine snapshot for each shard. */
export interface Cut {
  readonly clusterId: string;
  /** Tells the cluster from others with the same id. It is absent if the nodes report none. */
  readonly identity?: string;
  /** When the snapshots were requested, in Unix milliseconds. */
  readonly takenMs: number;
  /** When all snapshots were open. The cut holds no write that was sent later. */
  readonly cutEndMs: number;
  /**
   * False with `--per-shard`, where the snapshots of different shards may be from different points
   * in time.
   */
  readonly isConsistent: boolean;
  /** The longest time for which a shard paused its writes while the snapshots were opened. */
  readonly heldMs: number;
  /** One source of records for each slot, in ascending slot order. */
  readonly sources: readonly SlotSource[];
  /**
   * Announces that a slot's changes after the change number `since` will be read, and returns its
   * change lists (src/shard/export/backup-records.ts).
   */
  readonly requestChanges: (slot: number, since: number) => AsyncIterable<Uint8Array>;
  close(): Promise<void>;
}
