/** Work on the values of one slot that changes nothing: done on any replica, as soon as its state is fresh enough. */
import { KvError } from '../../errors.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { NamedValues } from './key-snapshot.js';
import { pause, refusalOfKeys, type Work } from './optimistic-executor.js';
import type { ReadGate, ReadLease } from '../read-gate.js';
import { readError } from '../shard-errors.js';
import { refusalOf } from '../shard-reads.js';
import { TimeScale, type ShardTime } from '../time-scale.js';

export interface PlannedReadsOptions {
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly random: () => number;
  /** Undefined on a replica that does not lead. */
  readonly now: () => ShardTime | undefined;
  /** Logs the time, and resolves when it is applied here. */
  readonly logTime: () => Promise<void>;
}

export class PlannedReads {
  private readonly options: PlannedReadsOptions;

  constructor(options: PlannedReadsOptions) {
    this.options = options;
  }

  /** Rejects with KvError, or as `act` does. Work that uses the time gets KV_NOT_LEADER on a follower (rule D72). */
  async perform<T>({ keys, act }: Work<T>): Promise<T> {
    const { machine, random, now, logTime } = this.options;
    for (;;) {
      await pause(machine, keys);
      const lease = await this.whenReadable();
      const time = now();
      const values = await this.read(keys, lease, time ?? appliedTime(machine));
      // Another leader, whose clock is behind, must not show again what is hidden here (rule D22).
      try {
        await pause(machine, keys);
        if (values.expiredAtMs <= machine.logTimeMs) {
          const keyspace = values.keyspace(random);
          const result = await act(keyspace);
          if (time === undefined && keyspace.hasUsedTime) throw needsLeader();
          return result;
        }
      } finally {
        values.close();
      }
      await logTime();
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

  private async read(
    keys: readonly Uint8Array[],
    lease: ReadLease,
    now: ShardTime,
  ): Promise<NamedValues> {
    const { machine, gate } = this.options;
    const refusal = refusalOfKeys(machine, keys);
    if (refusal !== undefined) throw refusal;
    const slot = machine.slotOf(keys[0] ?? new Uint8Array());
    const state = machine.live.slotState(slot);
    const { loads } = machine;
    const values = await NamedValues.read(machine, { slot, keys, now });
    // The slot may have left meanwhile, and keys may have been pinned (D23).
    const moved = keys.map((key) => refusalOf(machine, { key, slot, state })).find(Boolean);
    const problem = gate.replacedSince(loads)
      ? readError('restoring')
      : (moved ?? (lease?.holds() === false ? readError('leaseLost') : undefined));
    if (problem === undefined) return values;
    values.close();
    throw problem;
  }
}

/** The time of the last entry tells a follower which keys have expired, but it does not advance while the shard is idle. */
function appliedTime({ logTimeMs }: ShardMachine): ShardTime {
  return { wallMs: logTimeMs, logMs: logTimeMs, scale: TimeScale.identity };
}

function needsLeader(): KvError {
  return new KvError('only the leader of the shard knows its time: try again', {
    code: 'KV_NOT_LEADER',
    outcome: 'notApplied',
  });
}
