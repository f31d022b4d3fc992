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
import type { Hold } from '../group/write-barrier.js';
import type { Clock } from '../observe/clock.js';
import type { Slot } from '../slots/slot.js';
import type { ShardMachine } from './apply/shard-machine.js';
import { encodeRecord } from './migration/migration-step.js';
import { absentSlotState, type SlotState } from './migration/slot-state.js';
import { behind, cursorAt, rangesFrom, recordOf } from './slot-export.js';

/** Writes wait for so long at most: then the backup is called off, and begins anew. */
const holdMsMax = 1000;

/** Values only, and what belongs to them: a client's session does not outlive the cluster. */
const savedKinds = [KeyKind.value, KeyKind.element, KeyKind.garbage] as const;
/** A part has so many bytes, about: it is read in one turn of the event loop. */
const partBytes = MiB;
const pairsAtOnce = 1000;

/** Some records of a slot, as `record` in migration-step.ts; `next` names the last one. */
export interface SavedPart {
  readonly records: Uint8Array;
  readonly next: Uint8Array;
  readonly end: boolean;
}

export interface MomentSource {
  readonly group: Group<unknown>;
  readonly machine: ShardMachine;
  readonly clock: Pick<Clock, 'after' | 'monotonicMs'>;
}

export class Moment {
  readonly logTimeMs: number;
  /** Slots that were ever written here, or moved. */
  readonly states: ReadonlyMap<Slot, SlotState>;
  /** Number of its other hash slots. */
  readonly untouched: number;
  private readonly view: EngineSnapshot;
  private readonly prefix: Uint8Array;
  private readonly group: Group<unknown>;
  private readonly hold: Hold;
  private readonly clock: MomentSource['clock'];
  private readonly sinceMs: number;
  /** So long writes waited, if they waited until `release`. */
  heldMs = holdMsMax;
  private readonly term: Term;

  /** The engine has the whole log of a leader that is held. */
  private constructor({ group, machine, clock }: MomentSource, hold: Hold, sinceMs: number) {
    this.group = group;
    this.hold = hold;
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
  static async open(source: MomentSource): Promise<Moment> {
    const { group, clock } = source;
    const sinceMs = clock.monotonicMs();
    const { term } = group;
    const hold = group.hold();
    if (hold === undefined) throw notNow(group.id);
    clock.after(holdMsMax, () => {
      hold.end();
    });
    const isWhole = (await hold.applied) && (await confirms(group));
    if (isWhole && hold.isOn && group.isLeader && group.term === term)
      return new Moment(source, hold, sinceMs);
    hold.end();
    throw notNow(group.id);
  }

  /**
   * Lets writes continue. Resolves with false when writes may have been acknowledged that the view lacks: before this
   * was called, the hold had ended or another replica led.
   */
  async release(): Promise<boolean> {
    const { group, hold, term } = this;
    if (!hold.isOn) return false;
    hold.end();
    this.heldMs = this.clock.monotonicMs() - this.sinceMs;
    // A deposed leader is told of a read index by the new one: that confirms nothing.
    return (await confirms(group)) && group.isLeader && group.term === term;
  }

  /** The records of a slot behind `after` (empty: from the first one on), as many as make a part. */
  read(slot: Slot, after: Uint8Array): SavedPart {
    const { view, prefix } = this;
    const { instance, keys } = this.states.get(slot) ?? absentSlotState;
    const place = { slot, instance };
    const all = savedKinds.map((kind) => kindRange(prefix, place, kind));
    const ranges = after.length === 0 ? all : rangesFrom(behind(prefix, place, after), all);
    const writer = new ByteWriter();
    let next = after;
    // A page reads on behind the slot if more pairs are asked for than the slot has. Most have values only.
    let length = keys;
    for (const { start, end } of ranges) {
      for (let from = start; ; from = behind(prefix, place, next)) {
        const lengthMax = Math.min(pairsAtOnce, Math.max(1, length));
        const records = view.page({ start: from, end, lengthMax }).map(recordOf);
        const last = records.at(-1);
        if (last === undefined) break;
        for (const record of records) encodeRecord(writer, record);
        next = cursorAt(last);
        if (writer.size >= partBytes) return { records: writer.finish(), next, end: false };
        length = last.kind === KeyKind.value ? length - records.length : pairsAtOnce;
      }
      length = 1;
    }
    return { records: writer.finish(), next, end: true };
  }

  close(): void {
    this.hold.end();
    this.view.close();
  }
}

/** Asks a quorum, from now on. */
function confirms(group: Group<unknown>): Promise<boolean> {
  return new Promise((resolve) => {
    group.readIndex({ lease: false }, ({ kind }) => {
      resolve(kind === 'ready');
    });
  });
}

function notNow(shard: number): KvError {
  return new KvError(
    `shard ${shard} cannot be held now: its leader changes, or another backup begins: try again`,
    { code: 'KV_UNAVAILABLE', outcome: 'notApplied', retryAfterMs: 200 },
  );
}
