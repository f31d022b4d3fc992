/**
 * Active expiry: the leader finds expired records and proposes their removal.
 *
 * Invariant: every replica checks each expiry again against log time when it applies the entry. For
 * example, a key that is overwritten between the sweep and the apply survives.
 *
 * In an idle shard, only these entries advance log time. One timer is set for the
 * earliest expiry, and none if nothing can expire.
 */
import { EngineClosed, isStateDamaged } from '../../../storage/index.js';
import type { Group, ProposeOutcome } from '../../group/group.js';
import { toMapKey } from '../../runtime/bytes.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { keyspaceCounts } from '../../observe/keyspace-counts.js';
import { asError } from '../../runtime/errors.js';
import { timeSlice, type Pause } from '../../runtime/time-slice.js';
import type { Slot } from '../../slots/slot.js';
import { encodeExpire, type DueRecord } from '../apply/codecs/command-codec.js';
import type { CommandResult } from '../apply/command.js';
import { buildKeyExpiry, readEarliestExpiries } from '../apply/state/expiry-index.js';
import { GarbageCollector } from './garbage-collector.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isInPinTransfer, isServing } from '../migration/slot-state.js';
import type { SlotTurns } from '../slot-waits/slot-turns.js';
import { decodeValue } from '../apply/codecs/value-codec.js';
import { FieldSweep, type FieldSweepOptions } from './field-sweep.js';

/** These rejections are normal during a leader change or a shutdown, so they are not logged. */
const routineRejections: ReadonlySet<string> = new Set([
  '',
  'notLeader',
  'transferring',
  'overwritten',
  'closed',
]);

const sweepIntervalMs = 100;
/** The maximum timer delay. A Node.js timer longer than 2^31 ms would fire at once. */
const timerDelayMsMax = 3_600_000;
/**
 * The initial number of records removed per log entry. It doubles after each full entry, so that
 * removal keeps up with many writers.
 */
const batchLengthMin = 500;
/** A batch is one engine write, which blocks the event loop. */
const batchLengthMax = 8000;
/**
 * For this long after a collection's deletion, its elements are removed in small batches, which delay
 * other writes less.
 */
const smallBatchPeriodMs = 60_000;
/**
 * Limits the total size of the keys in one batch of removals; the last key may exceed it. The key
 * of a set member can be long, because it contains the member.
 */
const batchBytesMax = 512 * 1024;
/** Limits the index entries read from one slot at a time, which takes a few milliseconds. */
const entriesPerReadMax = 2000;
/** Limits the sessions that one read passes while it looks for a key that expires later. */
const laterSessionsMax = 16;
const timeSliceMsMax = 50;

export interface ExpirySweepOptions extends FieldSweepOptions {
  readonly group: Pick<Group<CommandResult>, 'isLeader' | 'propose'>;
  readonly machine: ShardMachine;
  readonly turns: SlotTurns;
  readonly clock: Clock;
  /** Returns the leader's current log time. */
  readonly nowMs: () => number;
  /** Proposes the shard's initial slots. Each sweep calls this until the shard is initialized. */
  readonly proposeBootstrap: () => void;
  readonly onFatal: (error: Error) => void;
}

/** The expired records for one log entry, and the entry's remaining capacity. */
class ExpiryBatch {
  readonly due: DueRecord[] = [];
  /** True if a slot has more expired records than one read of its index returned. */
  hasUnreadRecords = false;
  lengthLeft: number;
  bytesLeft = batchBytesMax;
  /** The keys that were added before the sweep reached their own entries in the expiry index. */
  private readonly earlyKeys = new Set<string>();

  constructor(length: number) {
    this.lengthLeft = length;
  }

  get isFull(): boolean {
    return this.lengthLeft <= 0 || this.bytesLeft <= 0;
  }

  /** Adds an expired key ahead of its index entry, which `add` then ignores. */
  addKeyEarly(due: DueRecord): void {
    this.add(due);
    this.earlyKeys.add(toMapKey(due.key));
  }

  add(due: DueRecord): void {
    if (this.earlyKeys.size > 0 && due.kind === 'key' && this.earlyKeys.has(toMapKey(due.key)))
      return;
    this.due.push(due);
    this.lengthLeft--;
    this.bytesLeft -= due.key.length;
  }
}

/**
 * Creates a time slice that lets the sweep run for as long as it last had to wait, up to
 * `timeSliceMsMax`. With a fixed slice, busy writers would get most of the CPU time and outpace the
 * sweep.
 */
function createAdaptiveTimeSlice(clock: Clock): Pause {
  const pause = timeSlice(clock);
  let untilMs = 0;
  return async () => {
    const pausedMs = clock.monotonicMs();
    if (pausedMs < untilMs) return;
    await pause();
    const resumedMs = clock.monotonicMs();
    untilMs = resumedMs + Math.min(resumedMs - pausedMs, timeSliceMsMax);
  };
}

export class ExpirySweep {
  private readonly options: ExpirySweepOptions;
  private cancelTimer: Cancel = () => undefined;
  /** The monotonic time of the next sweep, in ms. */
  private nextSweepAtMs = Number.POSITIVE_INFINITY;
  private leading = false;
  private isSweeping = false;
  private batchLength = batchLengthMin;
  /**
   * The expiry time of the oldest record that the last sweep found, or Infinity once the sweep has
   * caught up. Sessions do not count, because they are removed late on purpose.
   */
  private oldestDueMs = Number.POSITIVE_INFINITY;
  /** The reason why the last proposal was rejected, kept to avoid logging it repeatedly. */
  private lastRejection = '';
  private readonly garbageCollector: GarbageCollector;
  readonly fieldSweep: FieldSweep;
  /** The slots whose expired records wait until a round has ended. */
  private readonly waitingSlots = new Set<Slot>();
  private closed = false;

  constructor(options: ExpirySweepOptions) {
    this.options = options;
    this.garbageCollector = new GarbageCollector(options.machine);
    this.fieldSweep = new FieldSweep(options, () => {
      this.scheduleSweepWithin(0);
    });
    options.machine.dueTimes.onEarlierTime = (sweepAtMs) => {
      if (this.leading)
        this.scheduleSweepWithin(Math.max(sweepIntervalMs, sweepAtMs - options.nowMs()));
    };
  }

  /** Starts or stops sweeping. A new leader calls this after it has initialized its log time. */
  setLeading(leading: boolean): void {
    this.leading = leading;
    this.scheduleSweepWithin(0);
  }

  /**
   * The time for which the oldest known expired record has awaited removal. Only meaningful on the
   * leader.
   */
  get lagMs(): number {
    return Math.max(0, this.options.nowMs() - this.oldestDueMs);
  }

  close(): void {
    this.closed = true;
    this.cancelTimer();
  }

  private scheduleSweepWithin(delayMs: number): void {
    if (!this.leading || this.closed) return;
    const { clock } = this.options;
    const waitMs = Math.min(delayMs, timerDelayMsMax);
    const atMs = clock.monotonicMs() + waitMs;
    if (atMs >= this.nextSweepAtMs) return;
    this.cancelTimer();
    this.nextSweepAtMs = atMs;
    this.cancelTimer = clock.after(waitMs, () => {
      this.sweep();
    });
  }

  private sweep(): void {
    this.nextSweepAtMs = Number.POSITIVE_INFINITY;
    // A sweep in progress schedules the next one when it finishes.
    if (!this.leading || this.isSweeping) return;
    const { group, machine, proposeBootstrap, nowMs, onFatal } = this.options;
    if (group.isLeader && !machine.isInitialized) proposeBootstrap();
    const logTimeMs = nowMs();
    const slots = machine.dueTimes
      .listSlotsDueBy(logTimeMs)
      .filter((slot) => !this.waitingSlots.has(slot) && !this.fieldSweep.isBusy(slot));
    if (!group.isLeader || slots.length === 0) {
      this.oldestDueMs = Number.POSITIVE_INFINITY;
      this.scheduleNext();
      return;
    }
    this.isSweeping = true;
    this.expireBatch(slots, logTimeMs).then(
      (hasBacklog) => {
        this.isSweeping = false;
        this.batchLength = hasBacklog
          ? Math.min(2 * this.batchLength, batchLengthMax)
          : batchLengthMin;
        if (hasBacklog) this.scheduleSweepWithin(0);
        else this.scheduleNext();
      },
      (error: unknown) => {
        // The node may stop while a read yields among tombstones.
        if (this.closed && error instanceof EngineClosed) return;
        onFatal(asError(error));
      },
    );
  }

  private scheduleNext(): void {
    const { group, machine, nowMs } = this.options;
    const { earliestMs } = machine.dueTimes;
    // Poll while the shard is uninitialized, or while a loss of leadership has not been reported
    // yet.
    if (!group.isLeader || !machine.isInitialized) this.scheduleSweepWithin(sweepIntervalMs);
    else if (earliestMs < Number.POSITIVE_INFINITY)
      this.scheduleSweepWithin(Math.max(sweepIntervalMs, earliestMs - nowMs()));
  }

  /** Removes one batch, and resolves with whether the next one should follow at once. */
  private async expireBatch(slots: readonly Slot[], logTimeMs: number): Promise<boolean> {
    const { clock, turns, machine, onFatal } = this.options;
    const batch = new ExpiryBatch(this.batchLength);
    const pause = createAdaptiveTimeSlice(clock);
    for (const slot of slots) {
      // Each engine read may yield to the event loop, so leadership may be lost or the node may
      // stop meanwhile.
      if (batch.isFull || this.isStopped()) break;
      try {
        await this.collectExpiredRecords(slot, batch, { logTimeMs, pause });
      } catch (error) {
        if (!isStateDamaged(error)) throw error;
        // Later sweeps pass an unreadable slot by, so that the other slots keep expiring.
        machine.dueTimes.remove(slot);
      }
      await pause();
    }
    this.oldestDueMs = batch.due
      .filter(({ kind }) => kind !== 'session')
      .reduce((ms, { dueMs }) => Math.min(ms, dueMs), Infinity);
    const free = new Set<Slot>();
    for (const slot of new Set(batch.due.map((each) => each.slot as Slot))) {
      if (turns.findCoordinator(slot) === undefined) free.add(slot);
      else this.removeInTurn(slot, batch.due).catch(onFatal);
    }
    const due = batch.due.filter(({ slot }) => free.has(slot as Slot));
    for (const slot of free) turns.beginWork(slot);
    const isRemoved = await this.remove(due, logTimeMs);
    for (const slot of free) turns.endWork(slot);
    if (!isRemoved) return false;
    const hasBacklog = batch.isFull || batch.hasUnreadRecords;
    if (!hasBacklog) this.oldestDueMs = Number.POSITIVE_INFINITY;
    return hasBacklog;
  }

  /** Waits until the round that holds a slot ends, and removes the slot's records before the next round. */
  private async removeInTurn(slot: Slot, records: readonly DueRecord[]): Promise<void> {
    const { turns, nowMs } = this.options;
    const due = records.filter((each) => each.slot === slot);
    this.waitingSlots.add(slot);
    if ((await turns.beginWorkInTurn(slot)) === undefined) {
      await this.remove(due, nowMs());
      turns.endWork(slot);
    } else this.findAgain(due);
    this.waitingSlots.delete(slot);
    this.scheduleNext();
  }

  /** Resolves with true if the records were removed. */
  private async remove(due: readonly DueRecord[], logTimeMs: number): Promise<boolean> {
    const isRemoved = due.length === 0 || (await this.proposeRemoval(due, logTimeMs));
    if (isRemoved) keyspaceCounts.expired += due.filter(({ kind }) => kind === 'key').length;
    else this.findAgain(due);
    return isRemoved;
  }

  /** The records may still be in the index, so the next sweep must find them again. */
  private findAgain(due: readonly DueRecord[]): void {
    for (const { slot, dueMs } of due) this.options.machine.dueTimes.lowerTo(slot as Slot, dueMs);
  }

  /** Resolves with true if the log entry that removes the records was applied. */
  private async proposeRemoval(due: readonly DueRecord[], logTimeMs: number): Promise<boolean> {
    if (this.isStopped()) return false;
    const outcome = await new Promise<ProposeOutcome<CommandResult>>((resolve) => {
      this.options.group.propose(encodeExpire(due, logTimeMs), resolve);
    });
    this.logRejection(outcome);
    if (outcome.kind !== 'notApplied' || outcome.reason !== 'unreadable')
      return outcome.kind === 'applied';
    // Records in a bad block stay behind, and must not hold up the others.
    const { machine } = this.options;
    const readable = due.filter((each) => machine.canRead(encodeExpire([each], logTimeMs)));
    return (
      readable.length < due.length &&
      (readable.length === 0 || this.proposeRemoval(readable, logTimeMs))
    );
  }

  private isStopped(): boolean {
    return this.closed || !this.options.group.isLeader;
  }

  /**
   * Adds one slot's expired records to the batch, until the batch is full. The records that are
   * left out set the time of the slot's next sweep, so each record costs at most one seek.
   */
  private async collectExpiredRecords(
    slot: Slot,
    batch: ExpiryBatch,
    { logTimeMs, pause }: { readonly logTimeMs: number; readonly pause: Pause },
  ): Promise<void> {
    const { machine } = this.options;
    const state = machine.live.slotState(slot);
    // While keys move to or from a pin, `apply` does not remove expired collections. Proposing them
    // anyway would fill batch after batch with the same records.
    if (state.pins.some((pin) => isInPinTransfer(machine.live.slotState(pin.slot)))) return;
    const fromMs = machine.dueTimes.remove(slot);
    // Skip a slot that is not served here; its next owner sweeps it.
    if (!isServing(state)) return;
    const slotInstance = { slot, instance: state.instance };
    // One more entry than may be taken is read, to learn when the slot is due next.
    const takenMax = Math.min(batch.lengthLeft, entriesPerReadMax);
    let laterSessions = 0;
    const found = await readEarliestExpiries(machine.engine, machine.prefix, slotInstance, {
      countMax: takenMax + 1,
      fromMs,
      isLast: ({ kind, dueMs }) =>
        dueMs > logTimeMs && (kind !== 'session' || ++laterSessions > laterSessionsMax),
      isStopped: () => this.isStopped(),
    });
    // Count a slot without expired records against the batch limit too, so that checking thousands
    // of such slots cannot delay the batch.
    if ((found[0]?.dueMs ?? Infinity) > logTimeMs) batch.lengthLeft--;
    for (const [n, each] of found.entries()) {
      const isCutOff = n === found.length - 1 && laterSessions > laterSessionsMax;
      if (isCutOff || n === takenMax || batch.isFull || this.isStopped()) {
        // Keys may follow this entry in the index, so the slot cannot wait even if it is a session.
        machine.dueTimes.lowerTo(slot, each.dueMs);
        batch.hasUnreadRecords ||= each.dueMs <= logTimeMs;
        return;
      }
      if (each.dueMs > logTimeMs) machine.dueTimes.add(slot, each);
      else if (each.kind === 'fields') {
        if (!(await this.sweepFields(each, batch, logTimeMs))) return;
        await pause();
      } else if (each.kind !== 'garbage') batch.add(each);
      else {
        // A deleted collection may need many batches.
        machine.dueTimes.lowerTo(slot, each.dueMs);
        const countMax = logTimeMs - each.dueMs < smallBatchPeriodMs ? batchLengthMin : Infinity;
        const limits = { count: Math.min(batch.lengthLeft, countMax), bytes: batch.bytesLeft };
        const records = await this.garbageCollector.listRemovable(each, slotInstance, limits);
        for (const record of records) batch.add(record);
        batch.hasUnreadRecords ||= records.at(-1)?.kind === 'element';
        await pause();
      }
    }
  }

  /** Starts the expiry of a hash's due fields. Returns false if its slot can take no further hash. */
  private async sweepFields(
    due: DueRecord,
    batch: ExpiryBatch,
    logTimeMs: number,
  ): Promise<boolean> {
    const { machine } = this.options;
    const slot = due.slot as Slot;
    // The job may fail, so the next sweep must read this entry again.
    machine.dueTimes.lowerTo(slot, due.dueMs);
    const valueKey = machine.valueKey(slot, due.key, machine.live.slotState(slot));
    const [stored] = await machine.engine.getMany([valueKey]);
    const keyExpiry = stored && buildKeyExpiry(due.key, decodeValue(stored));
    if (keyExpiry === undefined || keyExpiry.dueMs > logTimeMs) {
      batch.lengthLeft--;
      return this.fieldSweep.start(slot, due.key);
    }
    // The whole key has expired, so a job would not find the hash. If the key's own entry comes later
    // in the index, this sweep may never reach it, so the key is removed now.
    if (keyExpiry.dueMs > due.dueMs) batch.addKeyEarly({ slot, ...keyExpiry });
    return true;
  }

  private logRejection(outcome: ProposeOutcome<CommandResult>): void {
    const reason = outcome.kind === 'notApplied' ? outcome.reason : '';
    if (reason !== this.lastRejection && !routineRejections.has(reason))
      this.options.log(
        'warn',
        { reason },
        'the removal of expired keys was refused, and is retried',
      );
    this.lastRejection = reason;
  }
}
