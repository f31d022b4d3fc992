/**
 * The leader's sweep over what has expired. Only the leader proposes; every replica judges again at apply.
 * In an idle shard these entries are what moves log time on (rule D22); where nothing is due, it need
 * not move. So one timer is set for the earliest time, and none where nothing can become due.
 */
import type { Group, ProposeOutcome } from '../group/group.js';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import { timeSlice, type Pause } from '../observe/time-slice.js';
import type { Slot } from '../slots/slot.js';
import { encodeExpire, type DueRecord } from './apply/command-codec.js';
import type { CommandResult } from './apply/command.js';
import { readFirstDue } from './apply/expiry-index.js';
import { GarbageCollector } from './garbage-collector.js';
import type { ShardMachine } from './apply/shard-machine.js';
import { isServing } from './migration/slot-state.js';

const intervalMs = 100;
/** No timer is set for longer: it would fire at once beyond 2^31 ms. */
const waitMsMax = 3_600_000;
/** Records in one entry. The number doubles with each full entry, so that the removal keeps up with many writers. */
const batchLengthMin = 500;
const batchLengthMax = 16_000;
/** Bytes of keys in one entry, which its last record may exceed. A member of a set is part of a key, and can be long. */
const batchBytesMax = 512 * 1024;
const sliceMsMax = 50;

export interface ExpirySweepOptions {
  readonly group: Pick<Group<CommandResult>, 'isLeader' | 'propose'>;
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly log: Log;
  /** The leader's log time. */
  readonly nowMs: () => number;
  /** Leads a shard that has not been told its slots; called with each sweep until it has. */
  readonly proposeBootstrap: () => void;
  readonly onFatal: (error: Error) => void;
}

/** The records of one entry, and the room that is left in it. */
class ExpiryBatch {
  readonly due: DueRecord[] = [];
  lengthLeft: number;
  bytesLeft = batchBytesMax;

  constructor(length: number) {
    this.lengthLeft = length;
  }

  get isFull(): boolean {
    return this.lengthLeft <= 0 || this.bytesLeft <= 0;
  }

  add(due: DueRecord): void {
    this.due.push(due);
    this.lengthLeft--;
    this.bytesLeft -= due.key.length;
  }
}

/**
 * A time slice that lasts as long as all other work did during the last pause, up to `sliceMsMax`. Busy writers take long
 * turns, and would leave a fixed slice too small a share of the time to remove what they write.
 */
function fairTimeSlice(clock: Clock): Pause {
  const pause = timeSlice(clock);
  let untilMs = 0;
  return async () => {
    const pausedMs = clock.monotonicMs();
    if (pausedMs < untilMs) return;
    await pause();
    const resumedMs = clock.monotonicMs();
    untilMs = resumedMs + Math.min(resumedMs - pausedMs, sliceMsMax);
  };
}

export class ExpirySweep {
  private readonly options: ExpirySweepOptions;
  private cancel: Cancel = () => undefined;
  /** Monotonic ms of the next sweep. */
  private nextMs = Number.POSITIVE_INFINITY;
  private leading = false;
  private busy = false;
  private batchLength = batchLengthMin;
  /** When the oldest record that the last sweep found became due; Infinity once the sweep has caught up. */
  private oldestDueMs = Number.POSITIVE_INFINITY;
  /** Why the last entry was refused, so that a reason is logged once. */
  private lastRejection = '';
  private readonly garbageCollector: GarbageCollector;
  private closed = false;

  constructor(options: ExpirySweepOptions) {
    this.options = options;
    this.garbageCollector = new GarbageCollector(options.machine);
    options.machine.dueTimes.onEarlierTime = (dueMs) => {
      if (this.leading) this.scheduleWithin(Math.max(intervalMs, dueMs - options.nowMs()));
    };
  }

  /** From when log time has begun. */
  setLeading(leading: boolean): void {
    this.leading = leading;
    this.scheduleWithin(0);
  }

  /** How long the oldest known expired record has waited for its removal. Only meaningful on the leader. */
  get lagMs(): number {
    return Math.max(0, this.options.nowMs() - this.oldestDueMs);
  }

  close(): void {
    this.closed = true;
    this.cancel();
  }

  private scheduleWithin(delayMs: number): void {
    if (!this.leading || this.closed) return;
    const { clock } = this.options;
    const waitMs = Math.min(delayMs, waitMsMax);
    const atMs = clock.monotonicMs() + waitMs;
    if (atMs >= this.nextMs) return;
    this.cancel();
    this.nextMs = atMs;
    this.cancel = clock.after(waitMs, () => {
      this.sweep();
    });
  }

  private sweep(): void {
    this.nextMs = Number.POSITIVE_INFINITY;
    // One under way sets the next timer when it is done.
    if (!this.leading || this.busy) return;
    const { group, machine, proposeBootstrap: found, nowMs, onFatal } = this.options;
    if (group.isLeader && !machine.isInitialized) found();
    const logTimeMs = nowMs();
    const slots = [...machine.dueTimes.listSlotsDueBy(logTimeMs)];
    if (!group.isLeader || slots.length === 0) {
      this.oldestDueMs = Number.POSITIVE_INFINITY;
      this.scheduleNext();
      return;
    }
    this.busy = true;
    this.expireBatch(slots, logTimeMs).then(
      (hasBacklog) => {
        this.busy = false;
        this.batchLength = hasBacklog
          ? Math.min(2 * this.batchLength, batchLengthMax)
          : batchLengthMin;
        if (hasBacklog) this.scheduleWithin(0);
        else this.scheduleNext();
      },
      (error: unknown) => {
        onFatal(error instanceof Error ? error : new Error(String(error)));
      },
    );
  }

  private scheduleNext(): void {
    const { group, machine, nowMs } = this.options;
    const { earliestMs } = machine.dueTimes;
    // An office that is about to be noticed as lost, and a shard without its slots, is looked at again.
    if (!group.isLeader || !machine.isInitialized) this.scheduleWithin(intervalMs);
    else if (earliestMs < Number.POSITIVE_INFINITY)
      this.scheduleWithin(Math.max(intervalMs, earliestMs - nowMs()));
  }

  /** Removes one batch, and resolves with whether the next one should follow at once. */
  private async expireBatch(slots: readonly Slot[], logTimeMs: number): Promise<boolean> {
    const { group, clock } = this.options;
    const batch = new ExpiryBatch(this.batchLength);
    const pause = fairTimeSlice(clock);
    for (const slot of slots) {
      // Each read of the engine may take a turn, in which the leadership may end or the node may stop.
      if (batch.isFull || this.isStopped()) break;
      await this.collectDue(slot, batch, { logTimeMs, pause });
      await pause();
    }
    if (this.isStopped()) return false;
    this.oldestDueMs = batch.due.reduce((ms, { dueMs }) => Math.min(ms, dueMs), Infinity);
    if (batch.due.length === 0) return batch.isFull;
    const outcome = await new Promise<ProposeOutcome<CommandResult>>((resolve) => {
      group.propose(encodeExpire(batch.due, logTimeMs), resolve);
    });
    // Whatever the outcome, what is still due is found again by the next sweep.
    this.logRejection(outcome);
    if (outcome.kind !== 'applied') return false;
    if (!batch.isFull) this.oldestDueMs = Number.POSITIVE_INFINITY;
    return batch.isFull;
  }

  private isStopped(): boolean {
    return this.closed || !this.options.group.isLeader;
  }

  /** Adds what is due in one slot to the batch, as far as it has room. */
  private async collectDue(
    slot: Slot,
    batch: ExpiryBatch,
    { logTimeMs, pause }: { readonly logTimeMs: number; readonly pause: Pause },
  ): Promise<void> {
    const { machine } = this.options;
    const fromMs = machine.dueTimes.remove(slot);
    const state = machine.slotState(slot);
    // The next owner looks at it anew.
    if (!isServing(state)) return;
    const slotInstance = { slot, instance: state.instance };
    const found = await readFirstDue(
      machine.engine,
      machine.prefix,
      slotInstance,
      batch.lengthLeft,
      fromMs,
    );
    const [first] = found;
    // What is proposed now comes off the index when it is applied; until then look again.
    if (first !== undefined) machine.dueTimes.lowerTo(slot, first.dueMs);
    // A slot without a due record counts as one, so that thousands of them do not delay the entry.
    if (first === undefined || first.dueMs > logTimeMs) batch.lengthLeft--;
    for (const each of found) {
      if (each.dueMs > logTimeMs || batch.isFull || this.isStopped()) return;
      if (each.kind !== 'garbage') batch.add(each);
      else {
        const limits = { count: batch.lengthLeft, bytes: batch.bytesLeft };
        for (const record of await this.garbageCollector.listRemovable(each, slotInstance, limits))
          batch.add(record);
        await pause();
      }
    }
  }

  private logRejection(outcome: ProposeOutcome<CommandResult>): void {
    const reason = outcome.kind === 'notApplied' ? outcome.reason : '';
    if (reason !== this.lastRejection && reason !== '' && reason !== 'notLeader')
      this.options.log(
        'warn',
        { reason },
        'the removal of expired keys was refused, and is retried',
      );
    this.lastRejection = reason;
  }
}
