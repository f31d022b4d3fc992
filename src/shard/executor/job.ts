/** The unit of work of the executors. */
import type { LogIndex } from '../../../raft/index.js';
import type { Slot } from '../../slots/slot.js';
import type { StaleLevel } from '../reads/read-gate.js';
import type { TransactionKeyspace } from '../values/keyspace.js';
import type { BlockingOptions } from './blocked-jobs.js';

/** One or more Redis commands that execute atomically. */
export interface Job<T> {
  /** The keys that the job declares. They must lie in one slot, unless it runs in a round. */
  readonly keys: readonly Uint8Array[];
  /** True if the job may also load other keys of that slot, or scan it. */
  readonly loadsKeys?: boolean;
  /** A read-only job in one slot may see a state of this age. By default, a job is linearizable. */
  readonly staleLevel?: StaleLevel | undefined;
  /** True if the caller answers a `HeavyJobError` by restarting the job in a round. */
  readonly canRestartInRound?: boolean;
  /** True if the request alone shows that the job is heavy (see job-size.ts). */
  readonly isHeavy?: boolean;
  /**
   * Returns true if the job's last execution in a round made only blind writes, which do not depend on
   * the old values.
   */
  readonly hasWrittenBlindly?: () => boolean;
  /** Lists the declared keys whose values the job reads or rewrites, by default all. A round loads no others. */
  readonly listValueKeys?: () => readonly Uint8Array[];
  /**
   * Runs the job. It may be retried, and only the last run counts. If it rejects, its writes are
   * discarded.
   */
  readonly execute: (keyspace: TransactionKeyspace) => Promise<T>;
  /**
   * Called once the last run is known to have taken effect, in the order of the slot's jobs. It is
   * not called if the outcome is unknown. A job that needed no log entry has no position.
   */
  readonly onCommitted?: ((position?: CommitPosition) => void) | undefined;
  /** Set for a blocking command, which waits until a value is available. */
  readonly blocking?: BlockingOptions<T> | undefined;
  /**
   * True if the job relies on a key staying absent. `apply` cannot validate that, because every
   * absent key has revision 0, so the slot is locked against other writes from execution to commit.
   */
  readonly isExclusive?: boolean;
  /** True if the job overtakes the queued jobs of its slot. */
  readonly goesFirst?: boolean;
  /** If set, the job's result is stored with its writes, and it takes effect at most once. */
  readonly session?: JobSession<T> | undefined;
}

/** The place of a job's writes in its shard's log. */
export interface CommitPosition {
  /** Returns true for the job's slot, or for each slot of its round. */
  readonly hasSlot: (slot: Slot) => boolean;
  readonly index: LogIndex;
}

/** Identifies a job across leaders. A session runs one job at a time; see job-receipts.ts. */
export interface JobSession<T> {
  readonly id: Uint8Array;
  readonly sequence: number;
  /** True if the receipt may wait in the shard's receipt buffer. */
  readonly mayBeBuffered?: boolean | undefined;
  encodeResult(result: T): Uint8Array;
  /** Throws KvError if the result was not stored in full. */
  decodeResult(bytes: Uint8Array): T;
}
