/**
 * Times the leases of a shard on its leader, and proposes their expiry.
 *
 * Invariant: a lease never ends early. A timer runs on the monotonic clock for a full TTL. It
 * starts only when this leader sees the grant or renewal applied, which is after the client sent it.
 * The expiry names that renewal, and has no effect if another one precedes it in the log.
 *
 * A new leader also starts a full TTL, which lease-checkpointer.ts shortens if an earlier leader has
 * logged that less time was left.
 */
import { toMapKey } from '../../../runtime/bytes.js';
import { asError, type KvError } from '../../../runtime/errors.js';
import type { Group } from '../../../group/group.js';
import type { Cancel, Clock } from '../../../runtime/clock.js';
import { keyspaceCounts } from '../../../observe/keyspace-counts.js';
import type { Log } from '../../../observe/log.js';
import { timeSlice } from '../../../runtime/time-slice.js';
import { isPin } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import { isStateDamaged } from '../../../../storage/index.js';
import { toKvError } from '../../../wire/status.js';
import type { CommandResult, LeaseId, Write, WriteResult } from '../../apply/command.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import type { LeaseChange } from '../../apply/state/working-state.js';
import { spansSlots } from '../../apply/commands/write-slot.js';
import { Call } from '../../base/call.js';
import { isServing } from '../../migration/slot-state.js';
import { notLeadingError } from '../../base/shard-errors.js';
import type { RoundRunner } from '../../transactions/job.js';
import { writeInRound } from '../../transactions/grpc/txn-executor.js';
import type { SlotTurns } from '../../slot-waits/slot-turns.js';
import { readLeases, type StoredLease } from './stored-leases.js';

/** The delay before an expiry is proposed again, for example after a full queue. */
const retryDelayMs = 100;
/**
 * Further expiries wait while those in flight delete this many keys. After an election many leases
 * are due at once, and one log entry that ended them all would hold up the shard's other writes.
 */
const keysInFlightMax = 2000;
/**
 * Limits the expiries that run in rounds, so that they cannot fill the coordinator's queue. A lease
 * with keys in other slots needs a round, which waits while one of their shards is unavailable.
 * Such expiries therefore have their own queue, and do not delay the others.
 */
export const expiriesInRoundsMax = 512;
/** A new leader gives every holder a grace period of this fraction of the TTL, in which to reconnect. */
const graceShareOfTtl = 1 / 3;
/** The grace period is at most this long. */
const graceMsMax = 5000;

export interface LeaseTimersOptions {
  readonly group: Pick<Group<unknown>, 'term'>;
  readonly machine: ShardMachine;
  readonly turns: SlotTurns;
  readonly clock: Clock;
  readonly log: Log;
  readonly shard: {
    readonly transactions: RoundRunner;
    write(
      writes: readonly Write[],
      call: Call,
      done: (error: KvError | undefined, applied: CommandResult | undefined) => void,
    ): void;
  };
  readonly onFatal: (error: Error) => void;
}

export interface LeaseTimer {
  readonly key: Uint8Array;
  readonly slot: Slot;
  readonly grant: number;
  readonly renewal: number;
  readonly ttlMs: number;
  /**
   * Says what this leader knows of the holder, which decides when the lease gets a checkpoint.
   * - `renewed`: this leader has served the latest grant or renewal, and has logged no checkpoint since.
   * - `inherited`: the lease comes from an earlier leader or shard, and its checkpoint is not yet looked up.
   * - `silent`: the holder may be dead. It has not renewed since that lookup, or since a new checkpoint.
   */
  phase: 'renewed' | 'inherited' | 'silent';
  /** The monotonic time of the timer's start or latest checkpoint. A later leader resumes from there. */
  recordedAtMs: number;
  /** The monotonic time at which the TTL runs out. */
  endMs: number;
  /** The lease may expire at this time, which is `endMs` unless the holder is given time to reconnect. */
  deadlineMs: number;
  /** The number of keys that the expiry may delete, including the lease's own. */
  keyCount: number;
  /** True once `apply` has found that the lease lists a key of another slot. */
  needsRound: boolean;
  cancel: Cancel;
}

export class LeaseTimers {
  private readonly options: LeaseTimersOptions;
  private readonly timers = new Map<string, LeaseTimer>();
  /** The slots whose stored leases may have no timer yet. */
  private readonly unreadSlots = new Set<Slot>();
  /** The timers that have run out and wait for their turn, oldest first. */
  private readonly overdue = new Set<LeaseTimer>();
  /** The slots whose overdue timers wait for the end of a round. */
  private readonly waitingSlots = new Set<Slot>();
  private readonly overdueInRounds = new Set<LeaseTimer>();
  /**
   * The number of expiry proposals in flight for each lease key. A proposal can outlive the timer that
   * caused it.
   */
  private readonly submittedExpiries = new Map<string, number>();
  private keysInFlight = 0;
  private expiriesInRounds = 0;
  private isProposing = false;
  private isReading = false;
  private leading = false;
  /** Changes when all timers are dropped, which ends a read in progress. */
  private resetCount = 0;

  constructor(options: LeaseTimersOptions) {
    this.options = options;
    options.machine.leaseListener = {
      onLeaseChange: (change) => {
        if (this.leading) this.onLeaseChange(change);
      },
      onSlotsMoved: (slots) => {
        if (this.leading) this.onSlotsMoved(slots);
      },
      onFlush: () => {
        if (this.leading) this.onFlush();
      },
    };
  }

  /** The number of leases that are being timed. */
  get count(): number {
    return this.timers.size;
  }

  /** True if every lease in a served slot has its timer. */
  get isComplete(): boolean {
    return !this.isReading;
  }

  get(key: Uint8Array): LeaseTimer | undefined {
    return this.timers.get(toMapKey(key));
  }

  listAll(): Iterable<LeaseTimer> {
    return this.timers.values();
  }

  /** Returns the hash slots that may have a lease with attached keys. */
  findSlotsWithMembers(): ReadonlySet<Slot> {
    const { machine } = this.options;
    const slots = new Set<Slot>();
    for (const { key, keyCount } of this.timers.values()) if (keyCount > 1) slots.add(slotOf(key));
    if (!this.isReading) return slots;
    for (const [slot, { pins }] of machine.servedSlots())
      if (this.mayHaveLeases(slot)) slots.add(pins[0] === undefined ? slot : slotOf(pins[0].key));
    return slots;
  }

  /** A new leader starts a full TTL for every lease. */
  setLeading(leading: boolean): void {
    this.leading = leading;
    this.resetCount++;
    this.stopTimers(() => true);
    this.unreadSlots.clear();
    if (leading) this.readSlots(Array.from(this.options.machine.servedSlots(), ([slot]) => slot));
  }

  /**
   * Gives a lease a full TTL from now, for a renewal that is not logged. Returns false on a follower,
   * or if the lease's expiry has already been submitted, because such a renewal could not stop it.
   */
  restart({ key, revision }: LeaseId): boolean {
    const name = toMapKey(key);
    if (!this.leading || this.submittedExpiries.has(name)) return false;
    const timer = this.timers.get(name);
    // A lease that has no timer yet gets a full TTL when this leader finds it.
    if (timer?.grant !== revision) return true;
    timer.cancel();
    timer.phase = 'renewed';
    timer.recordedAtMs = this.options.clock.monotonicMs();
    timer.deadlineMs = timer.endMs = timer.recordedAtMs + timer.ttlMs;
    this.expireAtDeadline(timer);
    return true;
  }

  /**
   * Lets an inherited timer run for `remainingMs` from its start, or for the grace period if that is longer.
   * Checkpoints are computed from `endMs`, which omits the grace period, so that it does not add up over
   * several leaders.
   */
  shorten(timer: LeaseTimer, remainingMs: number): void {
    if (timer.deadlineMs <= this.options.clock.monotonicMs()) return;
    const graceMs = Math.min(timer.ttlMs * graceShareOfTtl, graceMsMax);
    timer.cancel();
    timer.endMs = Math.min(timer.endMs, timer.recordedAtMs + remainingMs);
    timer.deadlineMs = Math.max(timer.endMs, timer.recordedAtMs + graceMs);
    this.expireAtDeadline(timer);
  }

  private countSubmittedExpiry({ key }: LeaseTimer, change: 1 | -1): void {
    const name = toMapKey(key);
    const count = (this.submittedExpiries.get(name) ?? 0) + change;
    if (count > 0) this.submittedExpiries.set(name, count);
    else this.submittedExpiries.delete(name);
  }

  private onLeaseChange({ slot, key, lease }: LeaseChange): void {
    const { machine, group } = this.options;
    // Attaching a key is also a lease change, but no renewal. While the stored leases are being read, it
    // may start the lease's first timer, which must then still resume from its checkpoint.
    const isOwn = machine.appliedTerm === group.term && this.isComplete;
    if (lease === undefined) this.stopTimer(toMapKey(key));
    else this.startTimer(slot, { key, lease }, isOwn ? 'renewed' : 'inherited');
  }

  /** A slot accepts no renewals while it is not served, so its timers stop until it is served again. */
  private onSlotsMoved(slots: readonly Slot[]): void {
    const { live } = this.options.machine;
    const stopped = new Set(slots.filter((slot) => !isServing(live.slotState(slot))));
    if (stopped.size > 0) this.stopTimers(({ slot }) => stopped.has(slot));
    // A pin that ends returns its leases to the hash slot, whose ownership does not change.
    const pins = slots.filter(isPin).flatMap((slot) => live.slotState(slot).pins);
    this.readSlots([...slots, ...pins.map(({ key }) => slotOf(key))]);
  }

  private onFlush(): void {
    const { live } = this.options.machine;
    this.stopTimers(({ slot }) => live.slotState(slot).keys === 0);
  }

  private readSlots(slots: readonly Slot[]): void {
    for (const slot of slots) if (this.mayHaveLeases(slot)) this.unreadSlots.add(slot);
    if (this.isReading || this.unreadSlots.size === 0) return;
    this.isReading = true;
    const { resetCount } = this;
    this.readUnreadSlots().catch((error: unknown) => {
      // After a reset the replica may be closed, and then its engine fails too.
      if (resetCount !== this.resetCount) return;
      // The leases of the other slots must still expire.
      if (isStateDamaged(error)) this.readSlots([]);
      else this.options.onFatal(asError(error));
    });
  }

  private mayHaveLeases(slot: Slot): boolean {
    const state = this.options.machine.live.slotState(slot);
    return isServing(state) && state.expiring && state.keys > 0;
  }

  private async readUnreadSlots(): Promise<void> {
    const { machine, clock } = this.options;
    const { resetCount } = this;
    const yieldIfDue = timeSlice(clock);
    const pause = async (): Promise<void> => {
      await yieldIfDue();
      if (resetCount !== this.resetCount) throw notLeadingError();
    };
    try {
      for (const slot of this.unreadSlots) {
        // Leadership has changed, so `pause` would throw. The `finally` block starts a new read.
        if (resetCount !== this.resetCount) break;
        this.unreadSlots.delete(slot);
        for await (const stored of readLeases(machine, slot, pause))
          if (this.leading && this.mayHaveLeases(slot)) this.startTimer(slot, stored, 'inherited');
      }
    } finally {
      this.isReading = false;
      if (resetCount !== this.resetCount) this.readSlots([]);
    }
  }

  private startTimer(slot: Slot, { key, lease }: StoredLease, phase: LeaseTimer['phase']): void {
    const name = toMapKey(key);
    const { grant, renewal, ttlMs } = lease;
    const known = this.timers.get(name);
    // A read of the stored leases may be older than a renewal, or find a lease that already has a timer.
    if (known !== undefined && known.renewal > renewal) return;
    const keyCount = 1 + lease.memberCount;
    if (known?.renewal === renewal && known.slot === slot) {
      known.keyCount = Math.max(known.keyCount, keyCount);
      return;
    }
    known?.cancel();
    const nowMs = this.options.clock.monotonicMs();
    // Copy the key, so that the timer does not retain a whole log entry.
    const timer = {
      key: Buffer.from(key),
      slot,
      grant,
      renewal,
      ttlMs,
      phase,
      recordedAtMs: nowMs,
      endMs: nowMs + ttlMs,
      deadlineMs: nowMs + ttlMs,
      keyCount,
      needsRound: false,
      cancel: () => {},
    };
    this.timers.set(name, timer);
    this.expireAtDeadline(timer);
  }

  private expireAtDeadline(timer: LeaseTimer, delayMsMin = 0): void {
    const { clock } = this.options;
    const remainingMs = Math.ceil(timer.deadlineMs - clock.monotonicMs());
    timer.cancel = clock.after(Math.max(remainingMs, delayMsMin), () => {
      // A Node.js timer can fire up to a millisecond early.
      if (clock.monotonicMs() < timer.deadlineMs) this.expireAtDeadline(timer);
      else this.queueExpiry(timer);
    });
  }

  private queueExpiry(timer: LeaseTimer): void {
    const queue = timer.needsRound ? this.overdueInRounds : this.overdue;
    queue.add(timer);
    timer.cancel = () => void queue.delete(timer);
    this.proposeQueuedExpiries();
  }

  private proposeQueuedExpiries(): void {
    // A rejected expiry may call back synchronously, so guard against recursion.
    if (this.isProposing) return;
    this.isProposing = true;
    for (const timer of this.overdue) {
      if (this.keysInFlight >= keysInFlightMax) break;
      if (this.waitIfBlocked(timer.slot)) continue;
      this.overdue.delete(timer);
      this.proposeExpiry(timer);
    }
    for (const timer of this.overdueInRounds) {
      if (this.expiriesInRounds >= expiriesInRoundsMax) break;
      this.overdueInRounds.delete(timer);
      void this.expireInRound(timer);
    }
    this.isProposing = false;
  }

  /**
   * Returns true if an expiry must wait for a round that holds its slot. It waits in the queue, because
   * in flight it would count toward `keysInFlightMax` and delay the expiries of other slots.
   */
  private waitIfBlocked(slot: Slot): boolean {
    const { turns } = this.options;
    if (turns.findCoordinator(slot) === undefined) return false;
    if (this.waitingSlots.has(slot)) return true;
    this.waitingSlots.add(slot);
    let isWaiting = true;
    turns.waitForTurn(slot, {}, () => {
      isWaiting = false;
      this.waitingSlots.delete(slot);
      this.proposeQueuedExpiries();
    });
    // If the wait was refused at once, the expiry fails too, and is retried after a delay.
    return isWaiting;
  }

  private proposeExpiry(timer: LeaseTimer): void {
    const { keyCount } = timer;
    this.keysInFlight += keyCount;
    this.countSubmittedExpiry(timer, 1);
    const call = new Call();
    // Any error is transient: a full queue, or a change of leader that will stop this timer.
    this.options.shard.write([buildExpiry(timer)], call, (_error, applied) => {
      this.keysInFlight -= keyCount;
      this.onExpiryAnswered(timer, applied?.results[0]);
      this.proposeQueuedExpiries();
    });
  }

  private async expireInRound(timer: LeaseTimer): Promise<void> {
    const { shard, log } = this.options;
    const call = new Call();
    this.expiriesInRounds++;
    this.countSubmittedExpiry(timer, 1);
    const applied = await writeInRound(shard.transactions, buildExpiry(timer), call).catch(
      (error: unknown) => {
        const { code, message } = toKvError(error);
        // Other errors are transient, such as a shard without a leader.
        if (code === 'KV_INTERNAL') log('error', { message }, 'a lease could not expire');
      },
    );
    this.expiriesInRounds--;
    this.onExpiryAnswered(timer, applied?.results[0]);
    this.proposeQueuedExpiries();
  }

  private onExpiryAnswered(timer: LeaseTimer, result: WriteResult | undefined): void {
    const { machine } = this.options;
    const { key } = timer;
    this.countSubmittedExpiry(timer, -1);
    if (result?.kind === 'revoke') keyspaceCounts.expiredLeases++;
    const name = toMapKey(key);
    if (this.timers.get(name) !== timer) return;
    const isGone = result?.kind === 'refused' && result.refusal === 'leaseGone';
    // If the lease's slot serves again, `onSlotsMoved` starts a new timer.
    if (isGone || !isServing(machine.live.slotState(machine.findSlot(key)))) this.stopTimer(name);
    else if (spansSlots(result)) {
      timer.needsRound = true;
      this.expireAtDeadline(timer);
    } else this.expireAtDeadline(timer, retryDelayMs);
  }

  private stopTimer(name: string): void {
    this.timers.get(name)?.cancel();
    this.timers.delete(name);
  }

  private stopTimers(shouldStop: (timer: LeaseTimer) => boolean): void {
    for (const [name, timer] of this.timers) if (shouldStop(timer)) this.stopTimer(name);
  }
}

function buildExpiry({ key, grant, renewal }: LeaseTimer): Write {
  const operation = { kind: 'revoke', key, revision: grant, ifRenewal: renewal } as const;
  return { operation, session: undefined };
}
