/**
 * Schedules single-slot work on the leader. Writes, jobs and expiry wait while a round has reserved
 * or locked their slot. Writes also wait while a batch of jobs has exclusive access to it.
 *
 * Invariant: whatever waits for a slot gets one turn between two rounds. For example, when a
 * round finishes, the waiting puts are proposed at once. The next round reserves the slot behind
 * them, and reads it when they are applied.
 */
import type { GroupId } from '../../../raft/index.js';
import type { KvError } from '../../runtime/errors.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { Slot } from '../../slots/slot.js';
import { SlotTable } from '../../slots/slot-table.js';
import { TransientMap } from '../../runtime/transient-map.js';
import { findGiveUpMs } from '../../wire/give-up-time.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isHeavyRound, type RoundId } from '../apply/transactions/part.js';
import type { Call } from '../base/call.js';
import {
  notLeadingError,
  slotInUseError,
  slotLockedError,
  writeError,
} from '../base/shard-errors.js';
import { mergedWaitMsMax } from './lock-waits.js';

/**
 * The longest wait of a request for its slot, which is the same as during a migration. Behind a heavy
 * round that is making progress, a request waits until its deadline.
 */
export const slotWaitMsMax = 5000;
const waitersMax = 100_000;
/**
 * A single-slot job is slow once it has executed for this long. A round that needs its slot is then
 * refused instead of waiting.
 */
const slowJobMs = 100;
/** After a slow job, its slot stays reserved for this long, so that the refused round can retry. */
const retryGraceMs = 100;
/** A heavy round gets longer to retry, because it has more work to repeat. */
const heavyRetryGraceMs = 2500;

/** Called without an error when the turn has come. It must start its work synchronously. */
type TurnCallback = (error: KvError | undefined) => void;

interface Waiter {
  readonly done: TurnCallback;
  cancelTimer: Cancel;
}

export interface SlotTurnsOptions {
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly isLeading: () => boolean;
  /** Proposes the batched writes soon, without waiting for the entries in flight. */
  readonly flushWrites: () => void;
}

export class SlotTurns {
  /** Called when a reserved slot may have become idle. */
  onIdle: () => void = () => undefined;
  private readonly options: SlotTurnsOptions;
  /** The round that has reserved each slot. */
  private readonly reserved = new Map<Slot, RoundId>();
  /** The slots that are reserved for the retry of a refused round, each with the timer that releases it. */
  private readonly kept = new Map<Slot, Cancel>();
  /** The monotonic time since which a batch of jobs has been executing on each slot. */
  private readonly executionStarts = new Map<Slot, number>();
  /** The slots to which a batch of jobs has exclusive access. */
  private readonly exclusive = new Set<Slot>();
  private readonly waitersBySlot = new TransientMap<Slot, Set<Waiter>>();
  private waiterCount = 0;
  /** The number of job batches and expiry entries that are under way for each slot. */
  private readonly workCounts = new Map<Slot, number>();
  /**
   * The sequence number of each slot's latest write request. Requests are answered in order, so
   * comparing it with `answeredWrites` shows whether the slot has writes in flight.
   */
  private readonly lastWrites = new SlotTable<number>();
  private proposedWrites = 0;
  private answeredWrites = 0;

  constructor(options: SlotTurnsOptions) {
    this.options = options;
  }

  /** False if no slot is reserved, locked or exclusive, so that writes can skip all further checks. */
  get hasBlockedSlots(): boolean {
    return this.reserved.size + this.exclusive.size + this.options.machine.locks.size > 0;
  }

  /** Returns the coordinator of the round that has reserved or locked the slot, if there is one. */
  findCoordinator(slot: Slot): GroupId | undefined {
    if (!this.hasBlockedSlots) return undefined;
    return this.options.machine.locks.get(slot)?.round.shard ?? this.reserved.get(slot)?.shard;
  }

  /**
   * Returns true if the slot is kept for a retry, or held by a heavy round that is making progress. A
   * reservation implies progress, because it expires unless it is renewed.
   */
  private isOccupied(slot: Slot): boolean {
    const { machine, clock } = this.options;
    const round = this.reserved.get(slot);
    if (round !== undefined) return isHeavyRound(round) || this.kept.has(slot);
    return machine.locks.isMakingProgress(machine.locks.get(slot), clock.monotonicMs());
  }

  // ---- Writes

  mustWriteWait(slot: Slot): boolean {
    return this.exclusive.has(slot) || this.findCoordinator(slot) !== undefined;
  }

  /** Calls `done` at the slot's next turn, or with KV_MOVING if a round keeps the slot for too long. */
  waitForTurn(
    slot: Slot,
    { deadlineMs = Infinity, isMerged = false }: Partial<Call>,
    done: TurnCallback,
  ): void {
    const { clock, isLeading } = this.options;
    if (!isLeading() || this.waiterCount >= waitersMax) {
      done(writeError({ kind: 'notApplied', reason: isLeading() ? 'overloaded' : 'notLeader' }));
      return;
    }
    const waiters = this.waitersBySlot.get(slot) ?? new Set();
    const giveUp = (): void => {
      const coordinator = this.findCoordinator(slot);
      if (coordinator === undefined && !isMerged) {
        // A batch of jobs has the slot, and its own limits bound the wait.
        waiter.cancelTimer = clock.after(slotWaitMsMax, giveUp);
        return;
      }
      const isOccupied = this.isOccupied(slot);
      if (isOccupied && !isMerged && findWaitMs() > 0) {
        waiter.cancelTimer = clock.after(findWaitMs(), giveUp);
        return;
      }
      waiters.delete(waiter);
      this.waiterCount--;
      if (waiters.size === 0) this.waitersBySlot.delete(slot);
      done(
        coordinator === undefined || isOccupied ? slotInUseError() : slotLockedError(coordinator),
      );
    };
    const giveUpMs = findGiveUpMs(clock.monotonicMs(), deadlineMs);
    const waitMsMax = isMerged ? mergedWaitMsMax : slotWaitMsMax;
    const findWaitMs = (): number =>
      Math.max(0, Math.min(Math.floor(giveUpMs - clock.monotonicMs()), waitMsMax));
    const waiter: Waiter = { done, cancelTimer: clock.after(findWaitMs(), giveUp) };
    this.waitersBySlot.set(slot, waiters.add(waiter));
    this.waiterCount++;
  }

  /** Notes a slot of the write request that is about to be proposed. */
  noteWrite(slot: Slot): void {
    this.lastWrites.set(slot, this.proposedWrites + 1);
  }

  onWriteProposed(): void {
    this.proposedWrites++;
  }

  onWriteAnswered(): void {
    this.answeredWrites++;
    if (this.reserved.size > 0) this.onIdle();
  }

  // ---- Jobs and expiry

  /** Keeps rounds from reading the slot until `endWork`. No round may hold the slot at this point. */
  beginWork(slot: Slot): void {
    this.workCounts.set(slot, (this.workCounts.get(slot) ?? 0) + 1);
  }

  /** Calls `beginWork` at the slot's next turn, or resolves with the error of `waitForTurn`. */
  beginWorkInTurn(slot: Slot): Promise<KvError | undefined> {
    return new Promise((resolve) => {
      this.waitForTurn(slot, {}, (error) => {
        if (error === undefined) this.beginWork(slot);
        resolve(error);
      });
    });
  }

  endWork(slot: Slot): void {
    const count = this.workCounts.get(slot) ?? 0;
    if (count > 1) this.workCounts.set(slot, count - 1);
    else this.workCounts.delete(slot);
    if (this.reserved.has(slot)) this.onIdle();
  }

  /** Runs the execution of a batch of jobs, so that `hasSlowJob` knows of it. */
  async trackExecution<T>(slot: Slot, execute: () => Promise<T>): Promise<T> {
    this.executionStarts.set(slot, this.options.clock.monotonicMs());
    try {
      return await execute();
    } finally {
      this.executionStarts.delete(slot);
    }
  }

  hasSlowJob(slot: Slot): boolean {
    const startMs = this.executionStarts.get(slot);
    return startMs !== undefined && this.options.clock.monotonicMs() - startMs >= slowJobMs;
  }

  isExclusive(slot: Slot): boolean {
    return this.exclusive.has(slot);
  }

  beginExclusive(slot: Slot): void {
    this.exclusive.add(slot);
  }

  endExclusive(slot: Slot): void {
    if (this.exclusive.delete(slot)) this.giveTurn(slot);
  }

  // ---- Rounds

  /** Makes new work on the slot wait. Work in flight continues, and `isIdle` tells when it has ended. */
  reserve(slot: Slot, round: RoundId): void {
    this.stopKeeping(slot);
    this.reserved.set(slot, round);
    if (this.hasWritesInFlight(slot)) this.options.flushWrites();
  }

  /**
   * Keeps the slot reserved for a moment after its slow job. The transaction that was turned away
   * then gets its turn, however many more slow jobs are queued.
   */
  keepForRound(slot: Slot, round: RoundId): void {
    if (this.reserved.has(slot)) return;
    this.reserved.set(slot, round);
    let wasIdle = false;
    const stop = this.options.clock.every(
      isHeavyRound(round) ? heavyRetryGraceMs : retryGraceMs,
      () => {
        if (wasIdle) this.release(slot);
        wasIdle = this.isIdle(slot);
      },
    );
    this.kept.set(slot, stop);
  }

  private stopKeeping(slot: Slot): void {
    if (this.kept.size === 0) return;
    this.kept.get(slot)?.();
    this.kept.delete(slot);
  }

  isIdle(slot: Slot): boolean {
    return !this.workCounts.has(slot) && !this.hasWritesInFlight(slot);
  }

  private hasWritesInFlight(slot: Slot): boolean {
    // A request that was noted may have been rejected before it was proposed.
    const last = Math.min(this.lastWrites.get(slot) ?? 0, this.proposedWrites);
    return last > this.answeredWrites;
  }

  release(slot: Slot): void {
    this.stopKeeping(slot);
    this.reserved.delete(slot);
    this.giveTurn(slot);
  }

  /** Starts the work that waits for the slot, unless a round still has it. */
  giveTurn(slot: Slot): void {
    if (this.findCoordinator(slot) === undefined) this.endWaits(slot, undefined);
  }

  /** Fails all waiting work, so that it is retried at the next leader. */
  onLeadershipLost(): void {
    const error = notLeadingError();
    for (const slot of this.waitersBySlot.keys()) this.endWaits(slot, error);
    for (const slot of this.kept.keys()) this.release(slot);
  }

  private endWaits(slot: Slot, error: KvError | undefined): void {
    const waiters = this.waitersBySlot.get(slot);
    if (waiters === undefined) return;
    this.waitersBySlot.delete(slot);
    this.waiterCount -= waiters.size;
    for (const { cancelTimer, done } of waiters) {
      cancelTimer();
      done(error);
    }
  }
}
