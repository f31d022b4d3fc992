/** What the writer of a backup takes: the slots of a cluster, read at one moment. */

/** What a backup keeps of a slot (0 to 16383) or a pin (from 16384 up), as it was at the backup's moment. */
export interface SavedSlot {
  readonly slot: number;
  /** A pin's rule; undefined for a hash slot. */
  readonly pin?: { readonly key: Uint8Array; readonly isPrefix: boolean };
  readonly epoch: number;
  /** The highest change number that the slot has given out. */
  readonly change: number;
  /** The shard's own sum of the slot, sessions included. */
  readonly shardSum: number;
  readonly logTimeMs: number;
}

export interface SlotSource {
  readonly saved: SavedSlot;
  /**
   * Its records without sessions, in the engine's order: each piece holds whole records, one after the
   * other, as `record` in src/shard/migration/migration-step.ts describes them.
   */
  pieces(): AsyncIterable<Uint8Array>;
  /** Says that its records will not be read, so that they are not fetched ahead. */
  skip?(): void;
}

/** The cluster at one moment. */
export interface Cut {
  readonly clusterId: string;
  readonly takenMs: number;
  /** False: each shard was read at a moment of its own. */
  readonly isConsistent: boolean;
  /** So long writes waited for it, milliseconds. */
  readonly heldMs: number;
  readonly sources: readonly SlotSource[];
  close(): Promise<void>;
}
