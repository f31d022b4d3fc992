/**
 * A shard as it is at one moment, for a backup. Several shards make one moment of the cluster when each of them is held
 * while the others open theirs. Then each write that was acknowledged before one that they have is in them, too (D50).
 * None of this rests on a clock: a hold that ends too early is found out by `release`.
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

/** Writes wait for so long at most: then the backup is called off, and begins anew. */
const barrierMsMax = 1000;

/** Values only, and what belongs to them: a client's session does not outlive the cluster. */
const backupKinds = [KeyKind.value, KeyKind.element, KeyKind.garbage] as const;
/** A part has so many bytes, about: it is read in one turn of the event loop. */
const partBytes = MiB;
const entriesPerPage = 1000;

/** Some records of a slot, as `record` in migration-step.ts; `next` names the last one. */
export interface BackupPart {
  readonly records: Uint8Array;
  readonly next: Uint8Array;
  readonly end: boolean;
}

export interface BackupSource {
  readonly group: Group<unknown>;
  readonly machine: ShardMachine;
  readonly clock: Pick<Clock, 'after' | 'monotonicMs'>;
}

export class BackupSnapshot {
  readonly logTimeMs: number;
  /** Slots that were ever written here, or moved. */
  readonly states: ReadonlyMap<Slot, SlotState>;
  /** Number of its other hash slots. */
  readonly untouched: number;
  private readonly view: EngineSnapshot;
  private readonly prefix: Uint8Array;
  private readonly group: Group<unknown>;
  private readonly barrier: WriteBarrier;
  private readonly clock: BackupSource['clock'];
  private readonly sinceMs: number;
  /** So long writes waited, if they waited until `release`. */
  heldMs = barrierMsMax;
  private readonly term: Term;

  /** The engine has the whole log of a leader that is held. */
  private constructor(
    { group, machine, clock }: BackupSource,
    barrier: WriteBarrier,
    sinceMs: number,
  ) {
    this.group = group;
    this.barrier = barrier;
    this.clock = clock;
    this.sinceMs = sinceMs;
    this.term = group.term;
    this.prefix = machine.prefix;
    this.logTimeMs = machine.logTimeMs;
    this.states = machine.knownSlots();
    this.untouched = machine.untouchedSlots;
    this.view = machine.engine.openSnapshot(machine.range, { fillsCache: false });
  }

  /** Holds the writes of the shard until `release`, or for a second. Rejects with KvError. */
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
   * Lets writes continue. Resolves with false when writes may have been acknowledged that the view lacks: before this
   * was called, the hold had ended or another replica led.
   */
  async release(): Promise<boolean> {
    const { group, barrier, term } = this;
    if (!barrier.isActive) return false;
    barrier.end();
    this.heldMs = this.clock.monotonicMs() - this.sinceMs;
    // A deposed leader is told of a read index by the new one: that confirms nothing.
    return (await confirmLeadership(group)) && group.isLeader && group.term === term;
  }

  /** The records of a slot behind `after` (empty: from the first one on), as many as make a part. */
  read(slot: Slot, after: Uint8Array): BackupPart {
    const { view, prefix } = this;
    const { instance, keys } = this.states.get(slot) ?? absentSlotState;
    const slotInstance = { slot, instance };
    const all = backupKinds.map((kind) => kindRange(prefix, slotInstance, kind));
    const ranges =
      after.length === 0 ? all : clipRanges(getKeyAfterCursor(prefix, slotInstance, after), all);
    const writer = new ByteWriter();
    let next = after;
    // A page reads on behind the slot if more pairs are asked for than the slot has. Most have values only.
    let length = keys;
    for (const { start, end } of ranges) {
      for (let from = start; ; from = getKeyAfterCursor(prefix, slotInstance, next)) {
        const lengthMax = Math.min(entriesPerPage, Math.max(1, length));
        const records = view.page({ start: from, end, lengthMax }).map(toMigrationRecord);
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
    this.view.close();
  }
}

/** Asks a quorum, from now on. */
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
