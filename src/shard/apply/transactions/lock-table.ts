/** The rounds that a shard has prepared, and the slots that they have locked. */
import type { Slot } from '../../../slots/slot.js';
import { TransientMap } from '../../../runtime/transient-map.js';
import type { Footprint } from './footprint.js';
import { formatRoundId, isHeavyRound, type Part, type RoundId } from './part.js';
import type { StageProgress } from './stage.js';

export interface PreparedRound {
  readonly round: RoundId;
  readonly slots: readonly Slot[];
  readonly footprint: Footprint;
  /** Empty for a staged round, whose pieces stay on disk. */
  readonly parts: readonly Part[];
  /** The stored size of `parts`. */
  readonly bytes: number;
  /** The log time against which the round checks the expiry of its keys. */
  readonly preparedAtMs: number;
  /** Undefined unless the round is staged. */
  readonly progress: StageProgress | undefined;
  /** True if the slots hold only some of a staged round's writes. */
  readonly isFinishing: boolean;
}

/** A view of a lock table that cannot change its locks. */
export type Locks = Readonly<Omit<LockTable, 'lock' | 'update' | 'unlock' | 'clear'>>;

/** A heavy round counts as stuck after this time without an entry or an answer of its coordinator. */
const silenceMsMax = 3000;

export class LockTable {
  /** The number of locked slots. */
  size = 0;
  /** The stored size of all prepared parts. */
  bytes = 0;
  private readonly bySlot = new TransientMap<Slot, PreparedRound>();
  private readonly byRound = new TransientMap<string, PreparedRound>();
  private readonly progressTimes = new WeakMap<PreparedRound, number>();

  has(slot: Slot): boolean {
    return this.size > 0 && this.bySlot.has(slot);
  }

  /** Returns the round that has locked a slot. */
  get(slot: Slot): PreparedRound | undefined {
    return this.size > 0 ? this.bySlot.get(slot) : undefined;
  }

  /** Returns whether a key is in the footprint of its slot's lock, so that a read of it must wait. */
  coversKey(slot: Slot, key: Uint8Array): boolean {
    return this.get(slot)?.footprint.has(key) === true;
  }

  /**
   * Records that a heavy round has made progress at the monotonic time `nowMs`. This affects only how
   * long requests wait.
   */
  noteProgress(round: RoundId, nowMs: number): void {
    const prepared = isHeavyRound(round) ? this.find(round) : undefined;
    if (prepared !== undefined) this.progressTimes.set(prepared, nowMs);
  }

  /**
   * Returns true if the lock belongs to a heavy round that has recently made progress. Requests wait
   * longer for such a lock.
   */
  isMakingProgress(prepared: PreparedRound | undefined, nowMs: number): boolean {
    const lastMs = prepared && this.progressTimes.get(prepared);
    return lastMs !== undefined && nowMs - lastMs < silenceMsMax;
  }

  find(round: RoundId): PreparedRound | undefined {
    return this.byRound.get(formatRoundId(round));
  }

  /** Lists the prepared rounds, oldest first. */
  rounds(): IterableIterator<PreparedRound> {
    return this.byRound.values();
  }

  lock(given: PreparedRound): void {
    // A staged round is copied, because `update` modifies it in place, and another lock table may have
    // been given the same object.
    const prepared = given.progress === undefined ? given : { ...given };
    this.byRound.set(formatRoundId(prepared.round), prepared);
    for (const slot of prepared.slots) this.bySlot.set(slot, prepared);
    this.size = this.bySlot.size;
    this.bytes += prepared.bytes;
  }

  /** Records the progress of a staged round, without visiting its thousands of slots. */
  update(staged: PreparedRound): void {
    const known = this.find(staged.round);
    if (known === undefined) throw new Error('a round without a lock has advanced');
    Object.assign(known, staged);
  }

  unlock(prepared: PreparedRound): void {
    this.byRound.delete(formatRoundId(prepared.round));
    for (const slot of prepared.slots) this.bySlot.delete(slot);
    this.size = this.bySlot.size;
    this.bytes -= prepared.bytes;
  }

  clear(): void {
    for (const prepared of this.rounds()) this.unlock(prepared);
  }
}
