/** The thresholds that decide a job's lane, and the size of its log entries. Tests use smaller ones. */
import { KiB } from '../../runtime/bytes.js';
import { lightJob } from '../executor/job-size.js';

export interface RoundLimits {
  /** A job with more keys is heavy. A light round batches jobs up to about as many. */
  readonly lightKeysMax: number;
  /** A job that reads or writes more records is heavy, and its round is staged. */
  readonly entryRecordsMax: number;
  /** A job that writes more bytes is heavy, and its round is staged. */
  readonly entryBytesMax: number;
  /** These limit the total size of a round's pieces in flight, of which each of its shards has one. */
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
