/**
 * A point-in-time snapshot of one shard, for a backup. The snapshots of several shards form a
 * consistent cut if every shard keeps its write barrier until all snapshots are open.
 *
 * Invariant: if write A was acknowledged before write B began, a backup that contains B also
 * contains A (D50), even if A went to another shard. This relies on no clock: `release` detects a
 * barrier that ended too early.
 */
import type { Term } from '../../raft/index.js';
import { KeyKind, kindRange, type EngineSnapshot } from '../../storage/index.js';
import { ByteWriter, MiB } from '../bytes.js';
import { KvError } from '../errors.js';
import type { Group } from '../group/group.js';
import type { WriteBarrier } from '../group/write-barrier.js';
import type { Clock } from '../observe/clock.js';
import type { Slot } from '../slots/slot.js';
import type { ShardMachine } from './apply/shard-machine.js';
import { encodeRecord } from './migration/migration-step.js';
import { absentSlotState, type SlotState } from './migration/slot-state.js';
import {
  getKeyAfterCursor,
  encodeRecordCursor,
  clipRanges,
  toMigrationRecord,
} from './slot-export.js';

/**
 * The maximum duration of the write barrier. After that, writes resume and the backup must start
 * again.
 */
const barrierMsMax = 1000;

/** The record kinds in a backup. Sessions are omitted, because they do not outlive the cluster. */
const backupKinds = [KeyKind.value, KeyKind.element, KeyKind.garbage] as const;
/** The approximate size of a part, which is read within one event-loop tick. */
const partBytes = MiB;
const entriesPerPage = 1000;

/** Consecutive records of a slot, as one part of a backup. */
export interface BackupPart {
  /** The records, each encoded by `encodeRecord`. */
  readonly records: Uint8Array;
  /** The cursor from which to read the next part. */
  readonly next: Uint8Array;
  /** True if this is the slot's last part. */
  readonly end: boolean;
}

export interface BackupSource {
  readonly group: Group<unknown>;
  readonly machine: ShardMachine;
  readonly clock: Pick<Clock, 'after' | 'monotonicMs'>;
}

export class BackupSnapshot {
  readonly logTimeMs: number;
  /** The states of the slots that were ever written or migrated on this shard. */
  readonly states: ReadonlyMap<Slot, SlotState>;
  /** The number of the shard's hash slots that are not in `states`. */
  readonly untouched: number;
  private readonly engineSnapshot: EngineSnapshot;
  /** The prefix of all engine keys of this replica. */
  private readonly prefix: Uint8Array;
  private readonly group: Group<unknown>;
  private readonly barrier: WriteBarrier;
  private readonly clock: BackupSource['clock'];
  private readonly barrierStartMs: number;
  /**
   * How long writes were blocked. Equals the maximum unless `release` ended the barrier earlier.
   */
  heldMs = barrierMsMax;
  private readonly term: Term;

  /** Requires an active barrier on the leader, with the whole log applied to the engine. */
  private constructor(
    { group, machine, clock }: BackupSource,
    barrier: WriteBarrier,
    sinceMs: number,
  ) {
    this.group = group;
    this.barrier = barrier;
    this.clock = clock;
    this.barrierStartMs = sinceMs;
    this.term = group.term;
    this.prefix = machine.prefix;
    this.logTimeMs = machine.logTimeMs;
    this.states = machine.knownSlots();
    this.untouched = machine.untouchedSlots;
    this.engineSnapshot = machine.engine.openSnapshot(machine.range, { fillsCache: false });
  }

  /**
   * Opens a snapshot, and defers the shard's writes until `release` or for one second at most.
   * Rejects with KvError.
   */
  static async open(source: BackupSource): Promise<BackupSnapshot> {
    const { group, clock } = source;
    const sinceMs = clock.monotonicMs();
    const { term } = group;
    const barrier = group.openWriteBarrier();
    if (barrier === undefined) throw barrierUnavailableError(group.id);
    clock.after(barrierMsMax, () => {
      barrier.end();
    });
    const isUpToDate = (await barrier.applied) && (await confirmLeadership(group));
    if (isUpToDate && barrier.isActive && group.isLeader && group.term === term)
      return new BackupSnapshot(source, barrier, sinceMs);
    barrier.end();
    throw barrierUnavailableError(group.id);
  }

  /**
   * Ends the write barrier. Resolves with false if the snapshot may lack acknowledged writes,
   * because the barrier had already ended or leadership had changed.
   */
  async release(): Promise<boolean> {
    const { group, barrier, term } = this;
    if (!barrier.isActive) return false;
    barrier.end();
    this.heldMs = this.clock.monotonicMs() - this.barrierStartMs;
    // Check the role and term too: ReadIndex also succeeds on a deposed leader, through the new
    // one.
    return (await confirmLeadership(group)) && group.isLeader && group.term === term;
  }

  /**
   * Reads the next part of a slot's records after the cursor `after`. An empty cursor starts at the
   * first record.
   */
  read(slot: Slot, after: Uint8Array): BackupPart {
    const { engineSnapshot, prefix } = this;
    const { instance, keys } = this.states.get(slot) ?? absentSlotState;
    const slotInstance = { slot, instance };
    const all = backupKinds.map((kind) => kindRange(prefix, slotInstance, kind));
    const ranges =
      after.length === 0 ? all : clipRanges(getKeyAfterCursor(prefix, slotInstance, after), all);
    const writer = new ByteWriter();
    let next = after;
    // Request only as many entries as expected, or the engine reads past the slot. Most slots hold
    // only values.
    let length = keys;
    for (const { start, end } of ranges) {
      for (let from = start; ; from = getKeyAfterCursor(prefix, slotInstance, next)) {
        const lengthMax = Math.min(entriesPerPage, Math.max(1, length));
        const records = engineSnapshot.page({ start: from, end, lengthMax }).map(toMigrationRecord);
        const last = records.at(-1);
        if (last === undefined) break;
        for (const record of records) encodeRecord(writer, record);
        next = encodeRecordCursor(last);
        if (writer.size >= partBytes) return { records: writer.finish(), next, end: false };
        length = last.kind === KeyKind.value ? length - records.length : entriesPerPage;
      }
      length = 1;
    }
    return { records: writer.finish(), next, end: true };
  }

  close(): void {
    this.barrier.end();
    this.engineSnapshot.close();
  }
}

/** Runs a new ReadIndex round, without the lease, and resolves with whether a quorum answered. */
function confirmLeadership(group: Group<unknown>): Promise<boolean> {
  return new Promise((resolve) => {
    group.readIndex({ lease: false }, ({ kind }) => {
      resolve(kind === 'ready');
    });
  });
}

function barrierUnavailableError(shard: number): KvError {
  return new KvError(
    `shard ${shard} cannot be held now: its leader changes, or another backup begins: try again`,
    { code: 'KV_UNAVAILABLE', outcome: 'notApplied', retryAfterMs: 200 },
  );
}
