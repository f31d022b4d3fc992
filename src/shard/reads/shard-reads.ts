/**
 * Batched point reads: all reads that become ready in one event-loop tick share one engine lookup.
 * Large results are fetched over several ticks, because a batch may request 10,000 large values.
 *
 * Invariant: slot ownership, locks and the read lease are checked again after the lookup. For example,
 * if a slot migrates away during a get, the client receives a routing error, not "key not found".
 */
import { EngineClosed, isStateDamaged } from '../../../storage/index.js';
import { toKvError } from '../../wire/status.js';
import { asError, type KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { Semaphore } from '../../runtime/semaphore.js';
import { nextTick } from '../../runtime/waits.js';
import type { Slot } from '../../slots/slot.js';
import type { KeyValue } from '../apply/command.js';
import type { Call } from '../base/call.js';
import {
  decodeVisibleValue,
  type ReadLease,
  type ReadGate,
  type ReadLevel,
  type VisibleValue,
} from './read-gate.js';
import {
  diskBacklogError,
  keyMovedError,
  lockedAtFollowerError,
  replyFullError,
  notBootstrappedError,
  notServedError,
  readError,
  wrongTypeError,
  abandonedError,
} from '../base/shard-errors.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import type { SlotLoad } from '../base/slot-load.js';
import type { SlotPosition } from './slot-position.js';
import type { ReplyBudget } from '../base/reply-budget.js';
import { isServing, type SlotState } from '../migration/slot-state.js';
import { readJoinedValue } from './joined-reads.js';
import { recordValueBytesMax } from '../../config/limits.js';
import { readStringLength } from '../values/string/chunk-codec.js';

/**
 * The approximate number of value bytes read per event-loop tick. Reading 1 MiB takes 1 to 5 ms.
 */
const bytesPerTick = 1024 * 1024;

const noErrors: ReadonlyMap<number, KvError> = new Map();

export interface ReadResult {
  /** The values in the order of the keys. Ignore those that have an entry in `keyErrors`. */
  readonly values: readonly (KeyValue | undefined)[];
  /**
   * Errors by key index, for example because a slot is not served here or a value does not fit in
   * the reply.
   */
  readonly keyErrors: ReadonlyMap<number, KvError>;
  /**
   * Returns the slot positions for the session token, for the key at `index`. They are at least as
   * new as `values`. Call this within the callback; later the result may include newer writes.
   */
  readonly positionsAt: (index: number) => readonly SlotPosition[];
  /** The shard's current log time, or 0 on a follower. */
  readonly logTimeMs: number;
  /** True if all values are known to be from the same point in the shard's log. */
  readonly isAtomic?: boolean;
}

export type ReadCallback = (error: KvError | undefined, result: ReadResult | undefined) => void;

interface PendingRead {
  readonly keys: readonly Uint8Array[];
  readonly level: ReadLevel;
  /** Undefined if the read has too few keys to need a size limit. */
  readonly budget: ReplyBudget | undefined;
  /** True if the keys have independent callers, who must not wait long for each other's locks. */
  readonly isMerged: boolean;
  /** The chunks of expanded strings are not read if this request has ended or ignores values. */
  readonly call: Call;
  readonly done: ReadCallback;
}

interface ReadyRead extends Omit<PendingRead, 'level'> {
  readonly lease: ReadLease;
}

interface ActiveRead extends ReadyRead {
  readonly lookups: readonly KeyLookup[];
}

/**
 * One key of a read, with its slot and slot state from before the lookup. A migration or pin
 * step replaces that state object, so comparing it afterwards detects a change of ownership.
 */
interface KeyLookup {
  readonly key: Uint8Array;
  readonly slot: Slot;
  readonly state: SlotState;
  readonly budget: ReplyBudget | undefined;
  /** Undefined until the engine has answered. */
  visible: VisibleValue | undefined;
  /** The bytes reserved in the reply budget. They are released if the value is not returned. */
  bytes: number;
  /**
   * The sequence number of the storage read that returned the value. Values with equal numbers are
   * from one point in time. It is 0 before that read, and if a FLUSHALL was being applied during it.
   */
  fetch: number;
  /** Set while the key waits for a transaction's lock. It is an error if the wait fails, or if the key is omitted or unreadable. */
  lock: 'waiting' | KvError | undefined;
}

/** The dependencies of a shard's reads and scans. */
export interface ReadDependencies {
  readonly machine: ShardMachine;
  /** Delays each read until the replica is fresh enough for its consistency level. */
  readonly gate: ReadGate;
  /** Counts the operations per slot. */
  readonly load: SlotLoad;
  readonly atEndOfTick: Clock['atEndOfTick'];
  /** Returns the shard's current log time in ms, or 0 on a follower. */
  readonly nowMs: () => number;
  readonly onFatal: (error: Error) => void;
}

/**
 * New reads are rejected while more keys than this wait for a slow disk. A read stays in that queue
 * after its deadline, so clients that retry would otherwise lengthen it without limit.
 */
export const keysAwaitingEngineMax = 50_000;

export class ShardReads {
  private readonly dependencies: ReadDependencies;
  private readonly machine: ShardMachine;
  private readonly gate: ReadGate;
  /** Reads that became ready in this event-loop tick, and will share one engine lookup. */
  private readyReads: ReadyRead[] = [];
  /**
   * This tick's stale and session reads, which need no ReadIndex round if the local state is fresh
   * enough.
   */
  private readonly pendingLocalReads: PendingRead[] = [];
  private keysAwaitingEngine = 0;
  private fetches = 0;
  /** Reads of expanded strings run one at a time, which bounds their memory. */
  private readonly joinMutex = new Semaphore(1);

  constructor(sources: ReadDependencies) {
    this.dependencies = sources;
    this.machine = sources.machine;
    this.gate = sources.gate;
  }

  read(read: PendingRead): void {
    const { level } = read;
    if (this.keysAwaitingEngine > keysAwaitingEngineMax) {
      read.done(diskBacklogError(keysAwaitingEngineMax), undefined);
      return;
    }
    // ReadIndex already batches linearizable and lease reads. Other reads arrive one socket at a
    // time, so collect them until the end of the tick.
    if (level.kind === 'linearizable' || level.kind === 'lease') this.whenReadable(read);
    else if (this.pendingLocalReads.push(read) === 1)
      this.dependencies.atEndOfTick(() => {
        this.admitLocalReads();
      });
  }

  /**
   * Checks freshness and resolves the slots in one synchronous step. A slot imported between the
   * two could lack writes that the session has seen.
   */
  private admitLocalReads(): void {
    for (const read of this.pendingLocalReads.splice(0)) this.whenReadable(read);
    this.answerReadyReads();
  }

  private whenReadable({ keys, level, budget, isMerged, call, done }: PendingRead): void {
    this.gate.whenReadable(level, (error, lease) => {
      if (error !== undefined) {
        done(error, undefined);
        return;
      }
      this.readyReads.push({ keys, budget, isMerged, call, done, lease });
      if (this.readyReads.length === 1)
        queueMicrotask(() => {
          this.answerReadyReads();
        });
    });
  }

  private answerReadyReads(): void {
    if (this.readyReads.length === 0) return;
    this.dependencies.load.rotateWindow();
    const reads = this.readyReads.map((read) => this.startRead(read));
    this.readyReads = [];
    void this.fetchAndAnswer(reads, this.machine.loadCount);
  }

  private async fetchAndAnswer(started: readonly ActiveRead[], loadCount: number): Promise<void> {
    let reads = started;
    let hasMetLocks = false;
    try {
      while (reads.length > 0) {
        if (await this.fetchValues(listPendingLookups(reads))) hasMetLocks = true;
        // A slot may have migrated during the lookup, so ownership and the read lease are checked again.
        // A snapshot install may also have left only part of the state.
        const replaced = this.gate.wasStateReplacedSince(loadCount);
        const logTimeMs = this.dependencies.nowMs();
        const left: ActiveRead[] = [];
        for (const read of reads) {
          if (read.lookups.some(needsFetch)) left.push(read);
          else if (replaced) failRead(read, readError('restoring'));
          else if (!this.machine.isInitialized) failRead(read, notBootstrappedError());
          else if (hasMetLocks && read.lookups.some(isWaitingForLock))
            void this.resumeAfterLocks(read, loadCount);
          else if (!read.call.ignoresValues && read.lookups.some(isUnjoined))
            this.queueJoin(read, loadCount);
          else this.answerRead(read, logTimeMs);
        }
        reads = left;
        if (reads.length > 0) await nextTick(this.dependencies);
      }
    } catch (error) {
      this.dependencies.onFatal(asError(error));
    }
  }

  /**
   * Fetches the keys that were locked. The other keys keep their values, so a batch ends even
   * if its slots are never all unlocked at once.
   */
  private async resumeAfterLocks(read: ActiveRead, loadCount: number): Promise<void> {
    await Promise.all(
      read.lookups.filter(isWaitingForLock).map(async (lookup) => {
        lookup.lock = await this.gate.waitForUnlock(lookup.slot, read.isMerged);
      }),
    );
    if (read.lookups.some(({ lock }) => lock === lockedAtFollowerError))
      failRead(read, lockedAtFollowerError);
    else await this.fetchAndAnswer([read], loadCount);
  }

  private queueJoin(read: ActiveRead, loadCount: number): void {
    omitLongStrings(read);
    if (read.lookups.some(isUnjoined))
      void this.joinMutex.run(() => this.joinStrings(read, loadCount));
    else this.answerRead(read, this.dependencies.nowMs());
  }

  /** Reads the keys that hold expanded strings again, with their chunks. Other reads do not wait for it. */
  private async joinStrings(read: ActiveRead, loadCount: number): Promise<void> {
    const { machine, dependencies } = this;
    const pause = (): Promise<void> => nextTick(dependencies);
    try {
      for (const lookup of read.lookups.filter(isUnjoined)) {
        if (read.call.ended) return failRead(read, abandonedError());
        // Many calls start before the size of any value is known, so the memory is checked again.
        const { reservation } = read.call;
        if (reservation?.isRefused === true) return failRead(read, reservation.createError());
        const { slot, state, key } = lookup;
        lookup.visible = undefined;
        releaseBudget(lookup);
        if (!needsFetch(lookup) || this.setAsideIfLocked(lookup)) continue;
        lookup.fetch = machine.isFlushing ? 0 : ++this.fetches;
        lookup.visible = await readJoinedValue(
          machine,
          { slot, instance: state.instance },
          key,
          pause,
        );
        chargeBudget(lookup, lookup.visible.kv?.value.length ?? 0);
      }
      void this.resumeAfterLocks(read, loadCount);
    } catch (error) {
      if (error instanceof EngineClosed) failRead(read, readError('closed'));
      else if (isStateDamaged(error)) failRead(read, toKvError(error));
      else dependencies.onFatal(asError(error));
    }
  }

  private startRead({ keys, budget, isMerged, call, done, lease }: ReadyRead): ActiveRead {
    return {
      keys,
      budget,
      isMerged,
      call,
      done,
      lease,
      lookups: keys.map((key) => this.createLookup(key, budget)),
    };
  }

  private createLookup(key: Uint8Array, budget: ReplyBudget | undefined): KeyLookup {
    const slot = this.machine.findSlot(key);
    this.dependencies.load.count(slot);
    return {
      key,
      slot,
      state: this.machine.live.slotState(slot),
      budget,
      visible: undefined,
      bytes: 0,
      fetch: 0,
      lock: undefined,
    };
  }

  /**
   * Fetches as many values as `bytesPerTick` allows, and at least one. Locked keys are
   * marked as waiting instead. Returns false if the shard had no locks.
   */
  private async fetchValues(due: readonly KeyLookup[]): Promise<boolean> {
    const { machine } = this;
    const hadLocks = machine.locks.size > 0;
    const lookups = hadLocks ? due.filter((lookup) => !this.setAsideIfLocked(lookup)) : due;
    const keys = lookups.map(({ slot, key, state }) => machine.valueKey(slot, key, state));
    this.keysAwaitingEngine += keys.length;
    let stored;
    try {
      stored = await machine.engine.getManyWithinBytes(keys, bytesPerTick);
    } catch (error) {
      if (!isStateDamaged(error)) throw error;
      await this.isolateUnreadable(lookups, toKvError(error));
      return true;
    } finally {
      this.keysAwaitingEngine -= keys.length;
    }
    // If a slot was locked meanwhile, log time may have passed an expiry that the transaction removes.
    const hasLocks = machine.locks.size > 0;
    const fetch = machine.isFlushing ? 0 : ++this.fetches;
    let n = 0;
    for (const lookup of lookups) {
      const value = stored[n++];
      if (value === null || (hasLocks && this.setAsideIfLocked(lookup))) continue;
      // Check expiry now. With a later tick's log time, a key that was overwritten meanwhile could
      // look expired.
      lookup.visible = decodeVisibleValue(lookup.key, value, machine.logTimeMs);
      lookup.fetch = fetch;
      chargeBudget(lookup, value?.length ?? 0);
    }
    return hadLocks || hasLocks;
  }

  /** Fetches the keys of a failed lookup one by one, so that only those in a bad block fail. */
  private async isolateUnreadable(lookups: readonly KeyLookup[], error: KvError): Promise<void> {
    for (const lookup of lookups)
      if (lookups.length === 1 || error.code !== 'KV_DAMAGED') lookup.lock = error;
      else if (needsFetch(lookup)) await this.fetchValues([lookup]);
  }

  private setAsideIfLocked(lookup: KeyLookup): boolean {
    if (this.gate.isKeyLocked(lookup.slot, lookup.key)) lookup.lock = 'waiting';
    return isWaitingForLock(lookup);
  }

  private answerRead(read: ActiveRead, logTimeMs: number): void {
    const { lease, done, lookups, budget } = read;
    let refused: Map<number, KvError> | undefined;
    // Creating an error is slow, and a full reply may omit thousands of values.
    let omission: KvError | undefined;
    let n = -1;
    for (const lookup of lookups) {
      n++;
      const isOmitted = lookup.visible === undefined && budget !== undefined;
      const error =
        checkOwnershipAfterRead(this.machine, lookup) ??
        (lookup.lock === 'waiting' ? undefined : lookup.lock) ??
        (isOmitted ? (omission ??= explainOmission(budget)) : undefined) ??
        (lookup.visible?.kv?.type ? wrongTypeError(lookup.visible.kv.type) : undefined);
      if (error === undefined) continue;
      (refused ??= new Map()).set(n, error);
      releaseBudget(lookup);
    }
    const commonError = refused?.size === lookups.length ? findCommonError(refused) : undefined;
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
        isAtomic: lookups.every(({ fetch }) => fetch > 0 && fetch === lookups[0]?.fetch),
      });
    }
  }
}

function explainOmission({ bytes, bytesMax, reservation }: ReplyBudget): KvError {
  return reservation?.isRefused === true
    ? reservation.createError()
    : replyFullError(bytes, bytesMax);
}

/**
 * Returns an error if the key may have left its slot during the lookup, and otherwise undefined.
 */
export function checkOwnershipAfterRead(
  machine: ShardMachine,
  { key, slot, state: before }: Pick<KeyLookup, 'key' | 'slot' | 'state'>,
): KvError | undefined {
  // Fast path: the same state object means that only writes happened, so the slot and its pins are
  // unchanged.
  if (machine.live.slotState(slot) === before && isServing(before)) return undefined;
  const now = machine.findSlot(key);
  const state = machine.slotState(now);
  if (!isServing(state) || (now === slot && state.epoch !== before.epoch))
    return notServedError(state, now);
  // If `lastPin` changed, the key may have moved to a slot of its own (a pin) and back during the
  // lookup.
  return now === slot && state.lastPin === before.lastPin ? undefined : keyMovedError();
}

/** Returns the first error if all have its code. Otherwise each key must keep its own. */
function findCommonError(errors: ReadonlyMap<number, KvError>): KvError | undefined {
  const [first, ...others] = errors.values();
  return others.every(({ code }) => code === first?.code) ? first : undefined;
}

/** Fails a read and releases its reply budget, so that a retry can use it. */
function failRead({ done, lookups }: ActiveRead, error: KvError): void {
  lookups.forEach(releaseBudget);
  done(error, undefined);
}

/**
 * Fails the keys whose expanded strings do not fit the reply, before any chunk is read. A read that
 * serves several requests has a lower size limit, so that one large string does not delay them all.
 * The request whose key fails there repeats its read alone.
 */
function omitLongStrings({ lookups, budget, isMerged }: ActiveRead): void {
  const bytesMax =
    isMerged && lookups.length > 1 ? recordValueBytesMax : (budget?.bytesMax ?? Infinity);
  let bytes = 0;
  let omission: KvError | undefined;
  for (const lookup of lookups) {
    const metadata = lookup.visible?.kv?.unjoined;
    if (metadata === undefined) continue;
    const total = bytes + readStringLength(metadata);
    if (total <= bytesMax) bytes = total;
    else
      [lookup.visible, lookup.lock] = [undefined, (omission ??= replyFullError(total, bytesMax))];
  }
}

function chargeBudget(lookup: KeyLookup, bytes: number): void {
  lookup.bytes = bytes;
  if (lookup.budget !== undefined) lookup.budget.bytes += bytes;
  lookup.budget?.reservation?.grow(bytes);
}

function releaseBudget(lookup: KeyLookup): void {
  if (lookup.budget !== undefined) lookup.budget.bytes -= lookup.bytes;
  lookup.bytes = 0;
}

/** Returns true if the key has not been fetched yet and the reply still has capacity. */
function needsFetch({ visible, budget, lock }: KeyLookup): boolean {
  if (visible !== undefined || lock !== undefined) return false;
  if (budget?.reservation?.isRefused === true) return false;
  return budget === undefined || budget.bytes < budget.bytesMax;
}

function isUnjoined({ visible }: KeyLookup): boolean {
  return visible?.kv?.unjoined !== undefined;
}

function isWaitingForLock({ lock }: KeyLookup): boolean {
  return lock === 'waiting';
}

function listPendingLookups(reads: readonly ActiveRead[]): readonly KeyLookup[] {
  const due: KeyLookup[] = [];
  for (const { lookups } of reads)
    for (const lookup of lookups) if (needsFetch(lookup)) due.push(lookup);
  return due;
}
