/** Work on the values of one slot that changes nothing: done on any replica, as soon as its state is fresh enough. */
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
  /** Undefined on a replica that does not lead. */
  readonly now: () => ShardTime | undefined;
  /** Logs the time, and resolves when it is applied here. */
  readonly commitLogTime: () => Promise<void>;
}

export class ReadOnlyExecutor {
  private readonly options: ReadOnlyExecutorOptions;

  constructor(options: ReadOnlyExecutorOptions) {
    this.options = options;
  }

  /** Rejects with KvError, or as `act` does. Work that uses the time gets KV_NOT_LEADER on a follower (rule D72). */
  async execute<T>({ keys, execute: act }: Job<T>): Promise<T> {
    const { machine, random, now, commitLogTime } = this.options;
    for (;;) {
      await yieldIfManyKeys(machine, keys);
      const lease = await this.whenReadable();
      const time = now();
      const values = await this.readSnapshot(keys, lease, time ?? getAppliedTime(machine));
      // Another leader, whose clock is behind, must not show again what is hidden here (rule D22).
      try {
        await yieldIfManyKeys(machine, keys);
        if (values.expiredAtMs <= machine.logTimeMs) {
          const keyspace = values.createKeyspace(random);
          const result = await act(keyspace);
          if (time === undefined && keyspace.hasUsedTime) throw needsLeaderError();
          return result;
        }
      } finally {
        values.close();
      }
      await commitLogTime();
    }
  }

  /** Resolves when all writes that were answered before are applied here. Rejects with KvError. */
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
    now: ShardTime,
  ): Promise<KeySnapshot> {
    const { machine, gate } = this.options;
    const routingError = findRoutingError(machine, keys);
    if (routingError !== undefined) throw routingError;
    const slot = machine.findSlot(keys[0] ?? new Uint8Array());
    const state = machine.live.slotState(slot);
    const { loadCount: loads } = machine;
    const values = await KeySnapshot.read(machine, { slot, keys, now });
    // The slot may have left meanwhile, and keys may have been pinned (D23).
    const movedError = keys
      .map((key) => checkOwnershipAfterRead(machine, { key, slot, state }))
      .find(Boolean);
    const error = gate.wasReplacedSince(loads)
      ? readError('restoring')
      : (movedError ?? (lease?.isLeaseValid() === false ? readError('leaseLost') : undefined));
    if (error === undefined) return values;
    values.close();
    throw error;
  }
}

/** The time of the last entry tells a follower which keys have expired, but it does not advance while the shard is idle. */
function getAppliedTime({ logTimeMs }: ShardMachine): ShardTime {
  return { wallMs: logTimeMs, logMs: logTimeMs, scale: TimeScale.identity };
}

function needsLeaderError(): KvError {
  return new KvError('only the leader of the shard knows its time: try again', {
    code: 'KV_NOT_LEADER',
    outcome: 'notApplied',
  });
}
