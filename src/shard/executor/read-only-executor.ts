/**
 * Executes read-only jobs on any replica, after a linearizable ReadIndex check.
 *
 * Invariant: a key is reported as expired only once the applied log time has reached its expiry.
 * For example, if GET finds that a key expired after the last entry, the leader logs the current
 * time before it replies.
 */
import { KvError } from '../../errors.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { KeySnapshot } from './key-snapshot.js';
import { yieldIfManyKeys, findRoutingError, type Job } from './optimistic-executor.js';
import type { ReadGate, ReadLease } from '../read-gate.js';
import { readError } from '../shard-errors.js';
import { checkOwnershipAfterRead } from '../shard-reads.js';
import { TimeScale, type ShardTime } from '../time-scale.js';

export interface ReadOnlyExecutorOptions {
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly random: () => number;
  /** Returns the shard's current time, or undefined on a follower. */
  readonly now: () => ShardTime | undefined;
  /** Logs the current time, and resolves when that entry is applied here. */
  readonly commitLogTime: () => Promise<void>;
}

export class ReadOnlyExecutor {
  private readonly options: ReadOnlyExecutorOptions;

  constructor(options: ReadOnlyExecutorOptions) {
    this.options = options;
  }

  /**
   * Executes a read-only job. Rejects with KvError, or with the error of `job.execute`. On a
   * follower, a job that uses the current time fails with KV_NOT_LEADER (rule D72).
   */
  async execute<T>({ keys, execute }: Job<T>): Promise<T> {
    const { machine, random, now, commitLogTime } = this.options;
    for (;;) {
      await yieldIfManyKeys(machine, keys);
      const lease = await this.whenReadable();
      let leaderTime: ShardTime | undefined;
      const values = await this.readSnapshot(keys, lease, () => {
        leaderTime = now();
        return leaderTime ?? getAppliedTime(machine);
      });
      // Hide an expired key only once log time has passed its expiry, or a leader with a slower
      // clock could show it again (rule D22).
      try {
        await yieldIfManyKeys(machine, keys);
        if (values.expiredAtMs <= machine.logTimeMs) {
          const keyspace = values.createKeyspace(random);
          const result = await execute(keyspace);
          if (leaderTime === undefined && keyspace.hasUsedTime) throw needsLeaderError();
          return result;
        }
      } finally {
        values.close();
      }
      await commitLogTime();
    }
  }

  /** Resolves when all previously acknowledged writes are applied here. Rejects with KvError. */
  whenReadable(): Promise<ReadLease> {
    return new Promise((resolve, reject) => {
      this.options.gate.whenReadable({ kind: 'linearizable' }, (error, lease) => {
        if (error === undefined) resolve(lease);
        else reject(error);
      });
    });
  }

  private async readSnapshot(
    keys: readonly Uint8Array[],
    lease: ReadLease,
    now: () => ShardTime,
  ): Promise<KeySnapshot> {
    const { machine, gate } = this.options;
    const routingError = findRoutingError(machine, keys);
    if (routingError !== undefined) throw routingError;
    const slot = machine.findSlot(keys[0] ?? new Uint8Array());
    const state = machine.live.slotState(slot);
    const { loadCount } = machine;
    const values = await KeySnapshot.read(machine, { slot, keys, now });
    // The slot may have migrated during the read, or keys may have been pinned (D23).
    const movedError = keys
      .map((key) => checkOwnershipAfterRead(machine, { key, slot, state }))
      .find(Boolean);
    const error = gate.wasStateReplacedSince(loadCount)
      ? readError('restoring')
      : (movedError ?? (lease?.isLeaseValid() === false ? readError('leaseLost') : undefined));
    if (error === undefined) return values;
    values.close();
    throw error;
  }
}

/**
 * Returns the timestamp of the last applied entry, which a follower uses as the current time. It is
 * enough to decide which keys have expired, but does not advance while the shard is idle.
 */
function getAppliedTime({ logTimeMs }: ShardMachine): ShardTime {
  return { wallMs: logTimeMs, logMs: logTimeMs, scale: TimeScale.identity };
}

function needsLeaderError(): KvError {
  return new KvError('only the leader of the shard knows its time: try again', {
    code: 'KV_NOT_LEADER',
    outcome: 'notApplied',
  });
}
