/** The thresholds that decide a job's lane, and the size of its log entries. Tests use smaller ones. */
import { KiB } from '../../bytes.js';
import { lightJob } from '../executor/job-size.js';

export interface RoundLimits {
  /** A job with more keys is heavy. A light round batches jobs up to about as many. */
  readonly lightKeysMax: number;
  /** A job that reads or writes more records is heavy, and its round is staged. */
  readonly entryRecordsMax: number;
  /** Likewise for a job that writes more bytes. */
  readonly entryBytesMax: number;
  /** The size of the pieces that a round has in flight, one on each of its shards, together. */
  readonly pieceRecordsMax: number;
  readonly pieceBytesMax: number;
}

export const defaultRoundLimits: RoundLimits = {
  lightKeysMax: 1024,
  entryRecordsMax: lightJob.records,
  entryBytesMax: 2 * lightJob.bytes,
  pieceRecordsMax: 500,
  pieceBytesMax: 768 * KiB,
};
