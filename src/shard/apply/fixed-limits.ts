/**
 * The limits on which the effect of a log entry depends. Every replica and every release must apply an entry
 * with the same values, so changing one needs a new log code at a new cluster level.
 */
import { KiB, MiB } from '../../runtime/bytes.js';

/** A receipt is kept for at least this much log time. */
export const receiptLifetimeMs = 60_000;

/** The receipt buffer holds the receipts of this many sessions. */
export const bufferedReceiptsMax = 2048;

/** A receipt with a larger result is stored in its slot. */
export const bufferedReceiptBytesMax = 4 * KiB;

/** The results in the receipt buffer have at most this size together. Every replica keeps them in memory. */
export const receiptBufferBytesMax = MiB;

/** The session buffer holds this many clients. A migration writes a record for each of them in every slot. */
export const bufferedSessionsMax = 64;

/** The session buffer holds this many results per client. A batch that adds one stores all of them again. */
export const bufferedResultsMax = 1024;

/** A command with fewer slots bypasses the slot journal, unless one of them is already in the journal. */
export const journaledSlotsMin = 4;

/**
 * The slot journal holds at most this many states per distinct slot. With uniform writes, compaction
 * then has to write back only 1 state in 17.
 */
export const journalStatesPerSlot = 3;

/** The slot journal has at most this many records. */
export const journalRecordsMax = 4096;

/** The records of the slot journal have at most this size together. */
export const journalBytesMax = 4 * MiB;

/** A lease has at most this many attached keys. */
export const leaseKeysMax = 1000;

/** The names of a lease's keys have at most this size together. */
export const leaseKeyBytesMax = 512 * KiB;
