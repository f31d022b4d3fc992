/**
 * Classifies jobs as light or heavy. Every replica applies a log entry as a whole, so a large entry
 * delays all slots of its shard. A heavy job therefore runs alone in a round, which commits it in
 * pieces. For example, a ZREMRANGEBYSCORE of 50,000 members starts in its slot's executor, is stopped
 * there without any effect, and starts again in a round.
 */
import { MiB } from '../../runtime/bytes.js';
import { KvError } from '../../runtime/errors.js';
import type { TransactionKeyspace } from '../values/keyspace.js';
import { isString } from '../values/value.js';

/** The limits of a light job, and the size at which a batch takes no further job. */
export const lightJob = { keys: 1000, loadedKeys: 4000, records: 2000, bytes: MiB } as const;

/** Stops a job in its slot's executor, so that `JobRouter` restarts it in a round. */
export class HeavyJobError extends KvError {
  constructor() {
    super('the job is too large for one log entry', {
      code: 'KV_TOO_LARGE',
      outcome: 'notApplied',
    });
  }
}

/** Thrown during an upgrade to rerun a Redis command as a transaction, because it keeps a lease or stores `-0`. */
export class RoundOnlyError extends KvError {
  constructor() {
    super('only a round can make this write', { code: 'KV_UNIMPLEMENTED', outcome: 'notApplied' });
  }
}

export function requireLightRecords(count: number): void {
  if (count > lightJob.records) throw new HeavyJobError();
}

/** Estimates the writes of a batch while it runs. A job is never split. */
export class BatchSize {
  private records = 0;
  private bytes = 0;
  /**
   * The latest size of each changed string, which is logged once however many jobs change it. Keys can
   * be compared by identity, because a keyspace has one object for each.
   */
  private readonly bytesByKey = new Map<Uint8Array, number>();

  /** Counts the job that has just run, and returns the keys that it has changed. */
  addJob(keyspace: TransactionKeyspace): Uint8Array[] {
    const { changedKeys, elementChanges } = keyspace.summarizeJob();
    this.records += Math.max(changedKeys.length, elementChanges);
    if (this.isFull) return changedKeys;
    for (const key of changedKeys) {
      const value = keyspace.peek(key);
      if (value === undefined || !isString(value)) continue;
      const bytes = Buffer.isBuffer(value) ? value.length : value.changedBytes;
      this.bytes += bytes - (this.bytesByKey.get(key) ?? 0);
      this.bytesByKey.set(key, bytes);
    }
    return changedKeys;
  }

  get isFull(): boolean {
    return (
      this.records >= lightJob.records || (this.bytes >= lightJob.bytes && this.bytesByKey.size > 1)
    );
  }
}
