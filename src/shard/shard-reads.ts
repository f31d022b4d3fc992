/**
 * Reads of single keys: all that become possible in one turn share one look at the engine. Where values are
 * large it is taken piece by piece: a batch may ask for 10,000 values of 1 MiB.
 */
import type { KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { Slot } from '../slots/slot.js';
import type { KeyValue } from './apply/command.js';
import {
  seenValue,
  type ReadLease,
  type ReadGate,
  type ReadLevel,
  type SeenValue,
} from './read-gate.js';
import { hasMoved, noRoom, notFounded, notServed, readError, wrongType } from './shard-errors.js';
import type { ShardMachine } from './apply/shard-machine.js';
import type { SlotLoad } from './slot-load.js';
import type { SlotPosition } from './slot-position.js';
import type { ValueRoom } from './reply-budget.js';
import { isServing, type SlotState } from './migration/slot-state.js';

/** Bytes of values read in one turn of the event loop, about: reading 1 MiB costs 1 to 5 ms. */
const bytesPerTurn = 1024 * 1024;

const noneRefused: ReadonlyMap<number, KvError> = new Map();

export interface ReadResult {
  /** In the order of the keys; of a key that is refused it means nothing. */
  readonly values: readonly (KeyValue | undefined)[];
  /** Errors of keys, by their place, whose slots are not served here now, or whose values have no room. */
  readonly refused: ReadonlyMap<number, KvError>;
  /**
   * Positions of the slot of a key, by the key's place; not below anything that `values` shows. Call it in
   * the callback: later it may include more than the read has seen.
   */
  readonly positionsAt: (place: number) => readonly SlotPosition[];
  /** The shard's time now; 0 on a replica that does not lead. */
  readonly logTimeMs: number;
}

export type ReadDone = (error: KvError | undefined, result: ReadResult | undefined) => void;

interface AskedRead {
  readonly keys: readonly Uint8Array[];
  readonly level: ReadLevel;
  /** Undefined: one value, or few. */
  readonly room: ValueRoom | undefined;
  readonly done: ReadDone;
}

interface ReadyRead extends Omit<AskedRead, 'level'> {
  readonly lease: ReadLease;
}

interface BegunRead extends ReadyRead {
  readonly looks: readonly Look[];
}

/** One key of a read, with where it was before the engine was asked. Only the counts of a state change in place. */
interface Look {
  readonly key: Uint8Array;
  readonly slot: Slot;
  readonly state: SlotState;
  readonly room: ValueRoom | undefined;
  /** Undefined until the engine has answered. */
  seen: SeenValue | undefined;
  /** Taken from the room; given back if the value does not reach the caller. */
  bytes: number;
}

/** What reads and scans of a shard work on. */
export interface ReadSources {
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly load: SlotLoad;
  readonly atEndOfTick: Clock['atEndOfTick'];
  /** The shard's time now, ms; 0 on a replica that does not lead. */
  readonly nowMs: () => number;
  readonly onFatal: (error: Error) => void;
}

export class ShardReads {
  private readonly sources: ReadSources;
  private readonly machine: ShardMachine;
  private readonly gate: ReadGate;
  /** Reads whose index is reached in this turn: answered with one look at the engine. */
  private ready: ReadyRead[] = [];
  /** Reads of this turn that need not ask the group if the state here is fresh enough. */
  private readonly toJudge: AskedRead[] = [];

  constructor(sources: ReadSources) {
    this.sources = sources;
    this.machine = sources.machine;
    this.gate = sources.gate;
  }

  read(read: AskedRead): void {
    const { level } = read;
    // Reads that ask the group are all told in one go. One that perhaps need not comes alone, by its own
    // socket, and others of this turn are about to.
    if (level.kind === 'linearizable' || level.kind === 'lease') this.whenReadable(read);
    else if (this.toJudge.push(read) === 1) this.sources.atEndOfTick(() => void this.judgeAll());
  }

  /**
   * In one breath with the look at the slots: one that comes here between the two may lack what the
   * session has seen (rule D24).
   */
  private async judgeAll(): Promise<void> {
    for (const read of this.toJudge.splice(0)) this.whenReadable(read);
    await this.answerReady();
  }

  private whenReadable({ keys, level, room, done }: AskedRead): void {
    this.gate.whenReadable(level, (error, lease) => {
      if (error !== undefined) {
        done(error, undefined);
        return;
      }
      this.ready.push({ keys, room, done, lease });
      if (this.ready.length === 1) queueMicrotask(() => void this.answerReady());
    });
  }

  private async answerReady(): Promise<void> {
    if (this.ready.length === 0) return;
    this.sources.load.turn();
    const { loads } = this.machine;
    let reads: readonly BegunRead[] = this.ready.map((read) => this.begin(read));
    this.ready = [];
    try {
      while (reads.length > 0) {
        await this.lookFurther(dueLooks(reads));
        // Meanwhile a slot may have been frozen, moved and deleted: it is checked again, and so is a
        // lease (rules D23, R30). A snapshot that is being installed leaves a part of the state.
        const replaced = this.gate.replacedSince(loads);
        const logTimeMs = this.sources.nowMs();
        const left: BegunRead[] = [];
        for (const read of reads) {
          if (read.looks.some(isDue)) left.push(read);
          else if (replaced) fail(read, readError('restoring'));
          else if (!this.machine.isInitialized) fail(read, notFounded());
          else this.answer(read, logTimeMs);
        }
        reads = left;
        if (reads.length > 0) await new Promise<void>(this.sources.atEndOfTick);
      }
    } catch (error) {
      this.sources.onFatal(error instanceof Error ? error : new Error(String(error)));
    }
  }

  private begin({ keys, room, done, lease }: ReadyRead): BegunRead {
    return { keys, room, done, lease, looks: keys.map((key) => this.lookAt(key, room)) };
  }

  private lookAt(key: Uint8Array, room: ValueRoom | undefined): Look {
    const slot = this.machine.slotOf(key);
    this.sources.load.count(slot);
    return { key, slot, state: this.machine.live.slotState(slot), room, seen: undefined, bytes: 0 };
  }

  /** Asks the engine for as many of them as one turn allows, and for one at least. */
  private async lookFurther(looks: readonly Look[]): Promise<void> {
    const { machine } = this;
    const keys = looks.map(({ slot, key, state }) => machine.valueKey(slot, key, state));
    const stored = await machine.engine.getManyWithinBytes(keys, bytesPerTurn);
    let n = 0;
    for (const look of looks) {
      const value = stored[n++];
      if (value === null) continue;
      // By the time of now: what is overwritten in a later turn must not seem to have expired.
      look.seen = seenValue(look.key, value, machine.logTimeMs);
      look.bytes = value?.length ?? 0;
      if (look.room !== undefined) look.room.bytes += look.bytes;
    }
  }

  private answer(read: BegunRead, logTimeMs: number): void {
    const { lease, done, looks, room } = read;
    let refused: Map<number, KvError> | undefined;
    let n = -1;
    for (const look of looks) {
      n++;
      const isLeftOut = look.seen === undefined && room !== undefined;
      const refusal =
        refusalOf(this.machine, look) ??
        (isLeftOut ? noRoom(room.bytes, room.bytesMax) : undefined) ??
        (look.seen?.kv?.type ? wrongType() : undefined);
      if (refusal === undefined) continue;
      (refused ??= new Map()).set(n, refusal);
      giveBack(look);
    }
    const whole = refused?.size === looks.length ? refused.get(0) : undefined;
    if (whole !== undefined) {
      done(whole, undefined);
    } else if (lease?.holds() === false) {
      fail(read, readError('leaseLost'));
    } else {
      const values = looks.map(({ seen }) => seen?.kv);
      const positionsAt = (place: number): readonly SlotPosition[] => {
        const look = looks[place];
        if (look === undefined)
          throw new RangeError(`a read of ${looks.length} keys, not ${place}`);
        return this.gate.positionsOf(look.slot, look.seen?.expiredAtMs ?? 0);
      };
      done(undefined, {
        values,
        refused: refused ?? noneRefused,
        positionsAt,
        logTimeMs,
      });
    }
  }
}

/** Why a key was perhaps not where it was looked for; undefined: it was. */
export function refusalOf(
  machine: ShardMachine,
  { key, slot, state: before }: Pick<Look, 'key' | 'slot' | 'state'>,
): KvError | undefined {
  // Only writes have happened to the slot, and while it serves, its own state says what is pinned.
  if (machine.live.slotState(slot) === before && isServing(before)) return undefined;
  const now = machine.slotOf(key);
  const state = machine.slotState(now);
  if (!isServing(state) || (now === slot && state.epoch !== before.epoch))
    return notServed(state, now);
  // It may have been pinned meanwhile, and come back since: then the hash slot had a later pin.
  return now === slot && state.lastPin === before.lastPin ? undefined : hasMoved();
}

/** The caller may ask again: what it did not get takes no room. */
function fail({ done, looks }: BegunRead, error: KvError): void {
  looks.forEach(giveBack);
  done(error, undefined);
}

function giveBack(look: Look): void {
  if (look.room !== undefined) look.room.bytes -= look.bytes;
  look.bytes = 0;
}

/** The engine is still to be asked for it: no value was seen, and there is room for one. */
function isDue({ seen, room }: Look): boolean {
  return seen === undefined && (room === undefined || room.bytes < room.bytesMax);
}

function dueLooks(reads: readonly BegunRead[]): readonly Look[] {
  const due: Look[] = [];
  for (const { looks } of reads) for (const look of looks) if (isDue(look)) due.push(look);
  return due;
}
