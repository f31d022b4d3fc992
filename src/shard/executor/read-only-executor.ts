/**
 * Executes read-only jobs on any replica, after a ReadIndex round unless they allow a stale state.
 *
 * Invariant: a key is reported as expired only once the applied log time has reached its expiry.
 * For example, if GET finds that a key expired after the last entry, the leader logs the current
 * time before it replies.
 */
import { notAppliedError, type KvError } from '../../runtime/errors.js';
import { noKey, type Slot } from '../../slots/slot.js';
import type { Call } from '../base/call.js';
import type { SlotState } from '../migration/slot-state.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { KeySnapshot, type KeysToRead } from './key-snapshot.js';
import { yieldIfManyKeys, findRoutingError, type Job } from './optimistic-executor.js';
import { linearizable, type ReadGate, type ReadLease } from '../reads/read-gate.js';
import { abandonedError, readError } from '../base/shard-errors.js';
import { checkOwnershipAfterRead } from '../reads/shard-reads.js';
import { TimeScale, type ShardTime } from '../base/time-scale.js';
import { keysPerTick } from '../apply/state/overlay.js';
import type { ValueThresholds } from '../values/thresholds.js';

export interface ReadOnlyExecutorOptions {
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly random: () => number;
  readonly thresholds?: ValueThresholds | undefined;
  /** Returns the shard's current time, or undefined on a follower. */
  readonly now: () => ShardTime | undefined;
  /** Returns this node's wall-clock time, from which a follower suspects that a key has expired. */
  readonly wallMs: () => number;
  /** Logs the current time, and resolves when that entry is applied here. */
  readonly commitLogTime: () => Promise<void>;
}

type SnapshotHooks = Pick<KeysToRead, 'now' | 'yieldToLoop'>;

/** A job's values, with their slot's state before the read and the log time after it. */
interface UnlockedSnapshot {
  readonly values: KeySnapshot;
  readonly slot: Slot;
  readonly state: SlotState;
  readonly logTimeMs: number;
  /** True if the job had to wait for a transaction's lock. */
  readonly wasLocked: boolean;
}

export class ReadOnlyExecutor {
  private readonly options: ReadOnlyExecutorOptions;

  constructor(options: ReadOnlyExecutorOptions) {
    this.options = options;
  }

  /**
   * Executes a read-only job. Rejects with KvError, or with the error of `job.execute`. On a
   * follower, a job that uses the current time fails with KV_NOT_LEADER.
   */
  async execute<T>(job: Job<T>, call?: Call): Promise<T> {
    const { machine, gate, random, now, wallMs, commitLogTime } = this.options;
    const { keys, execute } = job;
    const lane = machine.runQueue.reads;
    const pause = lane.createPause(job);
    // Under overload, reads that have timed out must not delay the others.
    const throwIfAbandoned = (): void => {
      if (call?.ended === true) throw abandonedError();
    };
    for (;;) {
      await yieldIfManyKeys(lane, keys);
      const lease = await gate.waitUntilReadable(job.staleLevel ?? linearizable);
      await lane.wait();
      throwIfAbandoned();
      let leaderTime: ShardTime | undefined;
      const { values, slot, state, logTimeMs, wasLocked } = await this.readUnlocked(job, lease, {
        now: () => {
          leaderTime = now();
          return leaderTime ?? getAppliedTime(machine);
        },
        yieldToLoop: () => pause().then(throwIfAbandoned),
      });
      try {
        // An unlock releases all of the slot's readers at once, so they must queue again.
        await (wasLocked ? lane.wait() : yieldIfManyKeys(lane, keys));
        if (values.expiredAtMs <= logTimeMs) {
          const keyspace = values.createKeyspace(random, this.options.thresholds);
          keyspace.isReadOnly = true;
          if (keys.length > keysPerTick) {
            await keyspace.load(keys);
            keyspace.beginJob();
          }
          const result = await execute(keyspace);
          if (leaderTime === undefined && keyspace.hasUsedTime) throw needsLeaderError();
          // A follower's log time trails, so it would show a key until the leader has swept it.
          if (leaderTime === undefined && values.hasValueDueBy(wallMs())) throw needsLeaderError();
          // A key that was loaded may have been pinned just before the snapshot was opened.
          const movedKeyError = findMovedError(machine, values.loadedKeys, { slot, state });
          if (movedKeyError !== undefined) throw movedKeyError;
          const hasHiddenKeyEarly = values.expiredAtMs > logTimeMs;
          if (!hasHiddenKeyEarly) {
            job.onCommitted?.();
            return result;
          }
        }
      } finally {
        values.close();
      }
      await commitLogTime();
    }
  }

  /** A job that may scan, or read keys that it has not declared, needs its whole slot unlocked. */
  private mustWait({ keys, loadsKeys = false }: Job<unknown>, slot: Slot): boolean {
    const { gate } = this.options;
    return gate.isLocked(slot) && (loadsKeys || keys.some((key) => gate.isKeyLocked(slot, key)));
  }

  /**
   * Reads a snapshot while the job's keys are unlocked. It takes no new read index after a wait,
   * because the next round would lock a busy slot meanwhile.
   */
  private async readUnlocked(
    job: Job<unknown>,
    lease: ReadLease,
    hooks: SnapshotHooks,
  ): Promise<UnlockedSnapshot> {
    const { machine, gate } = this.options;
    for (let wasLocked = false; ; wasLocked = true) {
      const slot = machine.findSlot(job.keys[0] ?? noKey);
      if (this.mustWait(job, slot)) {
        const error = await gate.waitForUnlock(slot);
        if (error !== undefined) throw error;
        continue;
      }
      const state = machine.live.slotState(slot);
      const values = await this.readSnapshot(job, lease, hooks);
      // Hide an expired key only if log time had passed its expiry when it was read. Otherwise a
      // write in flight, or a leader with a slower clock, could show it again.
      const { logTimeMs } = machine;
      if (!this.mustWait(job, slot)) return { values, slot, state, logTimeMs, wasLocked };
      values.close();
    }
  }

  private async readSnapshot(
    { keys, loadsKeys = false }: Job<unknown>,
    lease: ReadLease,
    { now, yieldToLoop }: SnapshotHooks,
  ): Promise<KeySnapshot> {
    const { machine, gate } = this.options;
    const routingError = findRoutingError(machine, keys);
    if (routingError !== undefined) throw routingError;
    const slot = machine.findSlot(keys[0] ?? noKey);
    const state = machine.live.slotState(slot);
    const { loadCount } = machine;
    // Further keys are loaded later from the same engine snapshot, which can yield between them.
    const first = keys.slice(0, keysPerTick);
    const values = await KeySnapshot.read(machine, {
      slot,
      keys: first,
      loadsKeys: loadsKeys || first.length < keys.length,
      now,
      yieldToLoop,
    });
    // The slot may have migrated during the read, or keys may have been pinned.
    const movedError = findMovedError(machine, first, { slot, state });
    const error = gate.wasStateReplacedSince(loadCount)
      ? readError('restoring')
      : (movedError ?? (lease?.isLeaseValid() === false ? readError('leaseLost') : undefined));
    if (error === undefined) return values;
    values.close();
    throw error;
  }
}

/** Returns an error if one of the keys may have left its slot since the slot was in `state`. */
function findMovedError(
  machine: ShardMachine,
  keys: readonly Uint8Array[],
  { slot, state }: { readonly slot: Slot; readonly state: SlotState },
): KvError | undefined {
  return keys.map((key) => checkOwnershipAfterRead(machine, { key, slot, state })).find(Boolean);
}

/**
 * Returns the timestamp of the last applied entry, which a follower uses as the current time. It is
 * enough to decide which keys have expired, but does not advance while the shard is idle.
 */
function getAppliedTime({ logTimeMs }: ShardMachine): ShardTime {
  return { wallMs: logTimeMs, logMs: logTimeMs, scale: TimeScale.identity };
}

function needsLeaderError(): KvError {
  return notAppliedError('KV_NOT_LEADER', 'only the leader of the shard knows its time: try again');
}
