/**
 * A record source supplies a view's records in key order. `IndexCursor` does so from the key index,
 * and `SlotMerge` by merging the slots.
 */
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { RecordOrigin } from '../joined-reads.js';

/** A record holds a key and its stored value, which may have expired. */
export interface ViewRecord extends RecordOrigin {
  readonly key: Uint8Array;
  /** The encoded value, or undefined if the key has none. */
  readonly stored: Uint8Array | undefined;
  /** The value's expiry time is compared with this log time. */
  readonly logTimeMs: number;
}

export interface RecordSource {
  readonly isExhausted: boolean;
  /**
   * Does a small amount of work, and returns the next record if that work has reached one. It returns
   * a promise only to load further records, because a promise costs as much as a record.
   */
  advance(): Awaitable<ViewRecord | undefined>;
  /** Releases the source's engine snapshots. */
  close(): void;
}

export const noRecords: RecordSource = {
  isExhausted: true,
  advance: () => undefined,
  close: () => undefined,
};

/** On a slow disk, a source lets this many reads load their blocks in parallel. */
export const readsPerPrefetch = 32;
