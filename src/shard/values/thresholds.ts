/**
 * The sizes at which an executor changes how it stores or reads a value. No stored format depends on
 * them, and `apply` never reads them, so the simulator can lower them until small data crosses each.
 */
import { fullPageBytesMin } from '../../../storage/index.js';
import { KiB } from '../../runtime/bytes.js';
import { recordValueBytesMax } from '../../config/limits.js';

export interface ValueThresholds {
  /**
   * A collection with at most this many elements is stored as one record, which is fast to read and
   * delete. A larger one gets one record per element, and is packed again only by a rewrite.
   */
  readonly packedLengthMax: number;
  /**
   * A collection with more bytes also gets one record per element. The default lets the record cache
   * hold a packed one. Half of this limit applies to a commit that changes only a few elements.
   */
  readonly packedBytesMax: number;
  /** A longer string is always stored in chunks. */
  readonly recordStringBytesMax: number;
  /** A command that changes part of a string rewrites all of it up to this size. It divides a longer one into chunks. */
  readonly rewrittenStringBytesMax: number;
  /** The rewrite of a hash, set or sorted set follows at least this many removals. */
  readonly sparseRemovalsMin: number;
  /** The rewrite also needs this many removals per remaining element, which amortizes its cost. */
  readonly sparseRemovalsPerElementMin: number;
  /** Removing more list elements than this exceeds one log entry, so the rest may be rewritten instead. */
  readonly listRemovalsMax: number;
  /** An offset into a sorted set up to this size is skipped by reading, which is as fast as a rank search. */
  readonly shortOffsetMax: number;
  /** A client's command purges at most this many expired fields of a hash, and the sweep purges the rest. */
  readonly purgedFieldsMax: number;
  /** One command deletes at most this many garbage records of a stream, in addition to its own work. */
  readonly streamSweptRecordsMax: number;
  /** A stream with garbage is rewritten if what remains of it is within this many records. */
  readonly streamRewrittenRecordsMax: number;
  /** Up to this many entries of a stream are counted from the front only. */
  readonly streamShortCountMax: number;
  /** A page that a round reads from another node may end early above this size. It must not exceed that of any engine. */
  readonly fullPageBytesMin: number;
}

export const defaultValueThresholds: ValueThresholds = {
  packedLengthMax: 128,
  packedBytesMax: 4000,
  recordStringBytesMax: recordValueBytesMax,
  rewrittenStringBytesMax: 64 * KiB,
  sparseRemovalsMin: 512,
  sparseRemovalsPerElementMin: 8,
  listRemovalsMax: 10_000,
  shortOffsetMax: 64,
  purgedFieldsMax: 16,
  streamSweptRecordsMax: 1000,
  streamRewrittenRecordsMax: 2000,
  streamShortCountMax: 1000,
  fullPageBytesMin,
};
