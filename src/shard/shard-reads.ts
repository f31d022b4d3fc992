/**
 * Reads of single keys: all that become possible in one turn share one look at the engine. Where values are
 * large it is taken piece by piece: a batch may ask for 10,000 values of 1 MiB.
 */
import type { KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { Slot } from '../slots/slot.js';
import type { KeyValue } from './apply/command.js';
import {
  decodeVisibleValue,
  type ReadLease,
  type ReadGate,
  type ReadLevel,
  type VisibleValue,
} from './read-gate.js';
import {
  keyMovedError,
  replyFullError,
  notBootstrappedError,
  notServedError,
  readError,
  wrongTypeError,
} from './shard-errors.js';
import type { ShardMachine } from './apply/shard-machine.js';
import type { SlotLoad } from './slot-load.js';
import type { SlotPosition } from './slot-position.js';
import type { ReplyBudget } from './reply-budget.js';
import { isServing, type SlotState } from './migration/slot-state.js';

/** Bytes of values read in one turn of the event loop, about: reading 1 MiB costs 1 to 5 ms. */
const bytesPerTick = 1024 * 1024;

const noErrors: ReadonlyMap<number, KvError> = new Map();

export interface ReadResult {
  /** In the order of the keys; of a key that is refused it means nothing. */
  readonly values: readonly (KeyValue | undefined)[];
  /** Errors of keys, by their place, whose slots are not served here now, or whose values have no room. */
  readonly keyErrors: ReadonlyMap<number, KvError>;
  /**
   * Positions of the slot of a key, by the key's place; not below anything that `values` shows. Call it in
   * the callback: later it may include more than the read has seen.
   */
  readonly positionsAt: (index: number) => readonly SlotPosition[];
  /** The shard's time now; 0 on a replica that does not lead. */
  readonly logTimeMs: number;
}

export type ReadDone = (error: KvError | undefined, result: ReadResult | undefined) => void;

interface PendingRead {
  readonly keys: readonly Uint8Array[];
  readonly level: ReadLevel;
  /** Undefined: one value, or few. */
  readonly budget: ReplyBudget | undefined;
  readonly done: ReadDone;
}

interface ReadyRead extends Omit<PendingRead, 'level'> {
  readonly lease: ReadLease;
}

interface ActiveRead extends ReadyRead {
  readonly lookups: readonly KeyLookup[];
}

/** One key of a read, with where it was before the engine was asked. Only the counts of a state change in place. */
interface KeyLookup {
  readonly key: Uint8Array;
  readonly slot: Slot;
  readonly state: SlotState;
  readonly budget: ReplyBudget | undefined;
  /** Undefined until the engine has answered. */
  visible: VisibleValue | undefined;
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
  private readonly pendingLocalReads: PendingRead[] = [];

  constructor(sources: ReadSources) {
    this.sources = sources;
    this.machine = sources.machine;
    this.gate = sources.gate;
  }

  read(read: PendingRead): void {
    const { level } = read;
    // Reads that ask the group are all told in one go. One that perhaps need not comes alone, by its own
    // socket, and others of this turn are about to.
    if (level.kind === 'linearizable' || level.kind === 'lease') this.whenReadable(read);
    else if (this.pendingLocalReads.push(read) === 1)
      this.sources.atEndOfTick(() => void this.admitLocalReads());
  }

  /**
   * In one breath with the look at the slots: one that comes here between the two may lack what the
   * session has seen (rule D24).
   */
  private async admitLocalReads(): Promise<void> {
    for (const read of this.pendingLocalReads.splice(0)) this.whenReadable(read);
    await this.answerReady();
  }

  private whenReadable({ keys, level, budget, done }: PendingRead): void {
    this.gate.whenReadable(level, (error, lease) => {
      if (error !== undefined) {
        done(error, undefined);
        return;
      }
      this.ready.push({ keys, budget, done, lease });
      if (this.ready.length === 1) queueMicrotask(() => void this.answerReady());
    });
  }

  private async answerReady(): Promise<void> {
    if (this.ready.length === 0) return;
    this.sources.load.rotateWindow();
    const { loadCount: loads } = this.machine;
    let reads: readonly ActiveRead[] = this.ready.map((read) => this.startRead(read));
    this.ready = [];
    try {
      while (reads.length > 0) {
        await this.fetchValues(listPendingLookups(reads));
        // Meanwhile a slot may have been frozen, moved and deleted: it is checked again, and so is a
        // lease (rules D23, R30). A snapshot that is being installed leaves a part of the state.
        const replaced = this.gate.wasReplacedSince(loads);
        const logTimeMs = this.sources.nowMs();
        const left: ActiveRead[] = [];
        for (const read of reads) {
          if (read.lookups.some(needsFetch)) left.push(read);
          else if (replaced) failRead(read, readError('restoring'));
          else if (!this.machine.isInitialized) failRead(read, notBootstrappedError());
          else this.answerRead(read, logTimeMs);
        }
        reads = left;
        if (reads.length > 0) await new Promise<void>(this.sources.atEndOfTick);
      }
    } catch (error) {
      this.sources.onFatal(error instanceof Error ? error : new Error(String(error)));
    }
  }

  private startRead({ keys, budget, done, lease }: ReadyRead): ActiveRead {
    return {
      keys,
      budget,
      done,
      lease,
      lookups: keys.map((key) => this.createLookup(key, budget)),
    };
  }

  private createLookup(key: Uint8Array, budget: ReplyBudget | undefined): KeyLookup {
    const slot = this.machine.findSlot(key);
    this.sources.load.count(slot);
    return {
      key,
      slot,
      state: this.machine.live.slotState(slot),
      budget,
      visible: undefined,
      bytes: 0,
    };
  }

  /** Asks the engine for as many of them as one turn allows, and for one at least. */
  private async fetchValues(lookups: readonly KeyLookup[]): Promise<void> {
    const { machine } = this;
    const keys = lookups.map(({ slot, key, state }) => machine.valueKey(slot, key, state));
    const stored = await machine.engine.getManyWithinBytes(keys, bytesPerTick);
    let n = 0;
    for (const lookup of lookups) {
      const value = stored[n++];
      if (value === null) continue;
      // By the time of now: what is overwritten in a later turn must not seem to have expired.
      lookup.visible = decodeVisibleValue(lookup.key, value, machine.logTimeMs);
      lookup.bytes = value?.length ?? 0;
      if (lookup.budget !== undefined) lookup.budget.bytes += lookup.bytes;
    }
  }

  private answerRead(read: ActiveRead, logTimeMs: number): void {
    const { lease, done, lookups, budget } = read;
    let refused: Map<number, KvError> | undefined;
    let n = -1;
    for (const lookup of lookups) {
      n++;
      const isOmitted = lookup.visible === undefined && budget !== undefined;
      const error =
        checkOwnershipAfterRead(this.machine, lookup) ??
        (isOmitted ? replyFullError(budget.bytes, budget.bytesMax) : undefined) ??
        (lookup.visible?.kv?.type ? wrongTypeError() : undefined);
      if (error === undefined) continue;
      (refused ??= new Map()).set(n, error);
      releaseBudget(lookup);
    }
    const commonError = refused?.size === lookups.length ? refused.get(0) : undefined;
    if (commonError !== undefined) {
      done(commonError, undefined);
    } else if (lease?.isLeaseValid() === false) {
      failRead(read, readError('leaseLost'));
    } else {
      const values = lookups.map(({ visible }) => visible?.kv);
      const positionsAt = (index: number): readonly SlotPosition[] => {
        const lookup = lookups[index];
        if (lookup === undefined)
          throw new RangeError(`a read of ${lookups.length} keys, not ${index}`);
        return this.gate.getPositions(lookup.slot, lookup.visible?.expiredAtMs ?? 0);
      };
      done(undefined, {
        values,
        keyErrors: refused ?? noErrors,
        positionsAt,
        logTimeMs,
      });
    }
  }
}

/** Why a key was perhaps not where it was looked for; undefined: it was. */
export function checkOwnershipAfterRead(
  machine: ShardMachine,
  { key, slot, state: before }: Pick<KeyLookup, 'key' | 'slot' | 'state'>,
): KvError | undefined {
  // Only writes have happened to the slot, and while it serves, its own state says what is pinned.
  if (machine.live.slotState(slot) === before && isServing(before)) return undefined;
  const now = machine.findSlot(key);
  const state = machine.slotState(now);
  if (!isServing(state) || (now === slot && state.epoch !== before.epoch))
    return notServedError(state, now);
  // It may have been pinned meanwhile, and come back since: then the hash slot had a later pin.
  return now === slot && state.lastPin === before.lastPin ? undefined : keyMovedError();
}

/** The caller may ask again: what it did not get takes no room. */
function failRead({ done, lookups }: ActiveRead, error: KvError): void {
  lookups.forEach(releaseBudget);
  done(error, undefined);
}

function releaseBudget(lookup: KeyLookup): void {
  if (lookup.budget !== undefined) lookup.budget.bytes -= lookup.bytes;
  lookup.bytes = 0;
}

/** The engine is still to be asked for it: no value was seen, and there is room for one. */
function needsFetch({ visible, budget }: KeyLookup): boolean {
  return visible === undefined && (budget === undefined || budget.bytes < budget.bytesMax);
}

function listPendingLookups(reads: readonly ActiveRead[]): readonly KeyLookup[] {
  const due: KeyLookup[] = [];
  for (const { lookups } of reads)
    for (const lookup of lookups) if (needsFetch(lookup)) due.push(lookup);
  return due;
}
